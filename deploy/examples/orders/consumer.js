// Takes jobs with amqplib. At SIGTERM, the worker finishes its jobs and takes no further one.
'use strict'
const { once } = require('node:events')
const { setImmediate: nextTurn, setTimeout: sleep } = require('node:timers/promises')
const { reject } = require('./rejection')

/** @typedef {import('amqplib').Channel} Channel */
/** @typedef {import('amqplib').ConsumeMessage} Job */

const stopping = new AbortController()
const stopped = once(stopping.signal, 'abort')
process.on('SIGTERM', () => stopping.abort())

/** @param {Channel} channel @param {string} queue @param {(job: Job) => Promise<void>} work @returns {Promise<void>} */
async function consume (channel, queue, work) {
  /** @type {Set<Promise<void>>} */
  const running = new Set()
  await channel.prefetch(10) // jobs of different keys run side by side
  const { consumerTag } = await channel.consume(queue, (job) => {
    if (!job) { // RabbitMQ has cancelled the consumer
      process.exitCode = 1
      return stopping.abort()
    }
    if (stopping.signal.aborted) return channel.nack(job)
    const run = work(job).finally(() => running.delete(run))
    running.add(run)
  })
  await stopped
  await channel.cancel(consumerTag)
  await Promise.all(running)
  await channel.close() // the last acknowledgements go out first
}

/** Ends a job that has failed. @param {Channel} channel @param {Job} job @param {boolean} final @returns {Promise<void>} */
async function giveUp (channel, job, final) {
  // Node can handle an answer before an earlier signal. It polls for signals between two turns.
  await nextTurn()
  await nextTurn()
  // Under a fixed key, SIGTERM means that the lease is lost, which is not the job's fault.
  if (final && !stopping.signal.aborted) return reject(channel, job)
  // On a quorum queue the pause grows to a minute, since each requeue counts towards the delivery limit.
  const returns = Number(job.properties.headers?.['x-delivery-count'] ?? 0)
  await sleep(1000 * 2 ** Math.min(returns, 6), null, { signal: stopping.signal }).catch(() => {})
  channel.nack(job)
}

module.exports = { consume, giveUp }
