// Runs jobs with amqplib and nano. harness.Library describes jobs and commands.
'use strict'
const net = require('node:net')
const readline = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')
const amqplib = require('amqplib')
const fencerider = require('fencerider')
const nano = require('nano')

const { AMQP_URL = '', COUCHDB_URL = '', WORKER_DATABASE = '', WORKER_QUEUE = '', WORKER_PLAIN } = process.env
const couch = new URL(COUCHDB_URL)
const login = { Authorization: 'Basic ' + btoa(`${couch.username}:${couch.password}`) }

/** @param {amqplib.ConfirmChannel} channel @param {fencerider.Job} job @param {object} document @returns {Promise<number>} */
async function write (channel, job, document) {
  const db = nano({ url: couch.origin, headers: { ...login, ...job.http } }).use(WORKER_DATABASE)
  const status = await db.insert(document).then(() => 201, (error) => error.statusCode)
  await new Promise((resolve) => channel.sendToQueue(WORKER_QUEUE, Buffer.from(JSON.stringify(document)), { headers: job.amqp }, resolve))
  return status
}

/** @param {amqplib.ConfirmChannel} channel @param {amqplib.ConsumeMessage} message */
async function work (channel, message) {
  const body = JSON.parse(message.content.toString())
  const by = message.properties.headers?.['x-fencerider-job-token'] ?? '0'
  let acknowledged = false
  const director = new net.Socket()
  await fencerider.run(WORKER_PLAIN ? null : body.own ?? message, async (job) => {
    if (!body.director) return write(channel, job, { target: body.target, by })
    director.connect(Number(body.director), '127.0.0.1')
    const wait = () => sleep(3600_000, 'ok', { signal: job.signal }).catch(() => 'cancelled')
    director.write(`${process.pid} ${by}\n`)
    for await (const line of readline.createInterface({ input: director })) {
      const [command, target] = line.split(' ')
      let answer = job.signal.aborted ? 'cancelled' : 'ok'
      if (command === 'wait') {
        director.write('waiting\n')
        answer = await wait()
      } else if (command === 'write') {
        const connection = (await amqplib.connect(AMQP_URL)).on('error', console.log)
        answer = String(await write(await connection.createConfirmChannel(), job, { target, by }))
        connection.close().catch(console.log) // may never settle if the sidecar dies
      } else if (command === 'fetch') {
        answer = await job.fetch(target, { headers: { Kept: 'yes' } }).then(() => 'ok', (error) => error.name)
      } else if (command === 'fail') {
        throw new RangeError('out of stock: token=hunter2')
      } else if (command === 'ack') {
        acknowledged = true
        channel.ack(message)
      } else if (command === 'close') {
        await channel.cancel(message.fields.consumerTag)
        await channel.close()
        answer = await wait()
      }
      director.write(answer + '\n')
    }
  }).catch(console.log)
  director.destroy()
  if (!acknowledged) channel.ack(message)
}

async function consume () {
  const connection = (await amqplib.connect(AMQP_URL, { noDelay: true })).on('error', console.log)
  const channel = (await connection.createConfirmChannel()).on('error', console.log)
  await channel.prefetch(16)
  await channel.consume(`${WORKER_QUEUE}-jobs`, (message) => message && work(channel, message).catch(console.log))
  await new Promise((resolve) => channel.on('close', resolve))
}

async function main () {
  for (;;) {
    await consume().catch((error) => console.log(error.message))
    await sleep(200)
  }
}

if (process.env.WORKER_STAYS) process.on('SIGTERM', () => {})
main()
