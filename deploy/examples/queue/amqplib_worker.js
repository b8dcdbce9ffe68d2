// Consumes jobs like {"target_id": "..."} from the queue "jobs" with amqplib, and acknowledges each job after writing its result.
//
//     COUCHDB_URL=http://user:password@127.0.0.1:5984 AMQP_URL=amqp://user:password@127.0.0.1:5672 node amqplib_worker.js
'use strict'
const amqplib = require('amqplib')
const { consume, giveUp } = require('./consumer')

const couch = new URL(process.env.COUCHDB_URL)
const login = 'Basic ' + Buffer.from(`${decodeURIComponent(couch.username)}:${decodeURIComponent(couch.password)}`).toString('base64')

/** @param {string} method @param {string} id @param {object} [doc] @returns {Promise<Response>} */
const ask = (method, id, doc) => fetch(`${couch.origin}/${process.env.WORKER_DATABASE ?? 'results'}/${id}`, {
  method, body: doc && JSON.stringify(doc), headers: { 'Content-Type': 'application/json', Authorization: login }
})

/** Increments a key's counter. @param {string} targetId @returns {Promise<{ response: Response, isWrite: boolean }>} the last response */
async function count (targetId) {
  const id = encodeURIComponent(targetId.replace(/^_/, 'target:_')) // CouchDB reserves IDs that start with _
  const stored = await ask('GET', id)
  if (!stored.ok && stored.status !== 404) return { response: stored, isWrite: false }
  const doc = stored.ok ? await stored.json() : { target_id: targetId, count: 0 }
  return { response: await ask('PUT', id, { ...doc, count: doc.count + 1 }), isWrite: true }
}

async function main () {
  const connection = await amqplib.connect(process.env.AMQP_URL)
  const channel = await connection.createChannel()
  await consume(channel, process.env.WORKER_QUEUE ?? 'jobs', async (job) => {
    const targetId = JSON.parse(job.content).target_id
    const { response, isWrite } = await count(targetId)
    if (response.ok) return channel.ack(job)
    if (!response.headers.get('Fencerider-Code')) throw new Error(`${response.status} ${await response.text()}`)
    console.log(`lost ${targetId}, which will run again or become a dead letter`)
    await giveUp(channel, job, isWrite && [400, 403, 413].includes(response.status))
  })
  await connection.close()
}

main().catch((err) => { console.error(err); process.exit(1) })
