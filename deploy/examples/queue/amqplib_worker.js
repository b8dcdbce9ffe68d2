// Takes jobs {"target_id": "..."} from the queue "jobs" with amqplib, and acknowledges each when its result is written.
//
//     COUCHDB_URL=http://user:password@127.0.0.1:5984 AMQP_URL=amqp://user:password@127.0.0.1:5672 node amqplib_worker.js
'use strict'
const amqplib = require('amqplib')

const couch = new URL(process.env.COUCHDB_URL)
const login = 'Basic ' + Buffer.from(`${decodeURIComponent(couch.username)}:${decodeURIComponent(couch.password)}`).toString('base64')

/** @param {string} method @param {string} id @param {object} [doc] @returns {Promise<Response>} */
const ask = (method, id, doc) => fetch(`${couch.origin}/${process.env.WORKER_DATABASE ?? 'results'}/${id}`, {
  method, body: doc && JSON.stringify(doc), headers: { 'Content-Type': 'application/json', Authorization: login }
})

/** Adds one to a target's count. @param {string} targetId @returns {Promise<boolean>} false if the sidecar refuses */
async function count (targetId) {
  const id = encodeURIComponent(targetId.replace(/^_/, 'target:_')) // CouchDB reserves ids with _
  const stored = await ask('GET', id)
  const doc = stored.ok ? await stored.json() : { target_id: targetId, count: 0 }
  const written = await ask('PUT', id, { ...doc, count: doc.count + 1 })
  if (written.headers.get('Fencerider-Code') && [403, 413].includes(written.status)) return false
  if (!written.ok) throw new Error(`${written.status} ${await written.text()}`)
  return true
}

/**
 * Makes a refused job a dead letter. If a second run can succeed, the sidecar runs the job again instead.
 * A dead-letter exchange for retries would bring the job back for ever, so five rejections are the limit.
 * @param {amqplib.Channel} channel @param {amqplib.Message} job @returns {void}
 */
function reject (channel, job) {
  const spent = job.properties.headers?.['x-death']?.some((death) => death.reason === 'rejected' && death.count >= 5)
  if (spent) channel.ack(job)
  else channel.reject(job, false)
}

async function main () {
  const channel = await (await amqplib.connect(process.env.AMQP_URL)).createChannel()
  await channel.prefetch(10) // jobs of different targets run side by side
  await channel.consume(process.env.WORKER_QUEUE ?? 'jobs', async (job) => {
    const targetId = JSON.parse(job.content).target_id
    if (await count(targetId)) return channel.ack(job)
    console.log(`lost ${targetId}, which will run again or become a dead letter`)
    reject(channel, job)
  })
}

main().catch((err) => { console.error(err); process.exit(1) })
