// Consumes jobs with amqplib. On SIGTERM, the worker stops taking new jobs and finishes the ones that it has started.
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
  await channel.prefetch(10) // jobs with different keys run concurrently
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
  await channel.close() // flushes the last acknowledgements before closing
}

/** Rejects a job that has failed permanently, or else requeues it after a delay. @param {Channel} channel @param {Job} job @param {boolean} final @returns {Promise<void>} */
async function giveUp (channel, job, final) {
  // Node may handle a response before a signal that arrived earlier. Yield to the event loop twice, so that a pending SIGTERM is seen.
  await nextTurn()
  await nextTurn()
  // With a fixed key, SIGTERM means that the lease was lost. That isn't the job's fault, so requeue the job instead of rejecting it.
  if (final && !stopping.signal.aborted) return reject(channel, job)
  // On a quorum queue, back off exponentially up to 64 s, because each requeue counts toward the delivery limit.
  const returns = Number(job.properties.headers?.['x-delivery-count'] ?? 0)
  await sleep(1000 * 2 ** Math.min(returns, 6), null, { signal: stopping.signal }).catch(() => {})
  channel.nack(job)
}

module.exports = { consume, giveUp }
