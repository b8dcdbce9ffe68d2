// Takes jobs {"order_id": "..."} from the queue "jobs" with amqplib, and names the job's lease in each write.
//
//     fencerider dev --policy named.yaml -- node named_worker.js
'use strict'
const amqplib = require('amqplib')

const queue = process.env.WORKER_QUEUE ?? 'jobs'
const couch = new URL(process.env.COUCHDB_URL)
const login = 'Basic ' + Buffer.from(`${decodeURIComponent(couch.username)}:${decodeURIComponent(couch.password)}`).toString('base64')

/** Adds one to an order's count. @param {string} orderId @param {Record<string, string>} headers @returns {Promise<void>} */
async function count (orderId, headers) {
  const url = `${couch.origin}/${process.env.WORKER_DATABASE ?? 'results'}/${encodeURIComponent(orderId)}`
  const stored = await fetch(url, { headers: { Authorization: login } })
  const doc = stored.ok ? await stored.json() : { order_id: orderId, count: 0 }
  const body = JSON.stringify({ ...doc, count: doc.count + 1 })
  const written = await fetch(url, { method: 'PUT', body, headers: { Authorization: login, ...headers } })
  if (!written.ok) throw new Error(`${written.status} ${await written.text()}`)
}

/** @param {import('amqplib').ConfirmChannel} channel @param {import('amqplib').ConsumeMessage} job @returns {Promise<void>} */
async function work (channel, job) {
  const orderId = JSON.parse(job.content.toString()).order_id
  const result = Buffer.from(JSON.stringify({ order_id: orderId }))
  const lease = job.properties.headers['x-fencerider-job-lease']
  await count(orderId, { 'Fencerider-Lease': lease })
  channel.publish('amq.topic', `${queue}.done`, result, { headers: { 'x-fencerider-lease': lease } })
  await channel.waitForConfirms()
}

async function main () {
  const channel = await (await amqplib.connect(process.env.AMQP_URL)).createConfirmChannel()
  await channel.prefetch(10) // jobs of different orders run side by side
  await channel.consume(queue, (job) => work(channel, job).then(() => channel.ack(job), (err) => {
    console.log(`the job will run again: ${err.message}`)
    channel.nack(job)
  }))
}

main().catch((err) => { console.error(err); process.exit(1) })
