// Names a job's lease in its writes, and aborts the job when that lease is lost. fencerider.d.ts has the interface.
// The job is only passed as an argument, so a limiter or a queue cannot mix up two jobs.
'use strict'
const { setMaxListeners } = require('node:events')
const { Listener } = require('./listener')

const listener = new Listener()

class LeaseLost extends Error {
  name = 'LeaseLost'
}

/** @type {typeof import('./fencerider').run} */
async function run (source, work) {
  const lease = leaseOf(source)
  const controller = new AbortController()
  const { signal } = controller
  setMaxListeners(Infinity, signal)
  if (!lease) return work(jobOf(undefined, signal))

  const watched = {
    lease,
    own: typeof source === 'string',
    signal,
    lose: () => controller.abort(new LeaseLost(`the job has lost ${lease}`))
  }
  await listener.watch(watched)
  try {
    signal.throwIfAborted()
    return await work(jobOf(lease, signal))
  } catch (error) {
    // Each client reports an abort with an error of its own.
    if (signal.aborted && error !== signal.reason) throw new LeaseLost(signal.reason.message, { cause: error })
    throw error
  } finally {
    listener.forget(watched)
  }
}

/**
 * @param {import('./fencerider').Message | string | null | undefined} source
 * @returns {string | undefined}
 */
function leaseOf (source) {
  if (source === null || source === undefined) return undefined
  if (typeof source === 'string') return source
  if (!source.properties) throw new TypeError('fencerider.run takes a message with its properties, or the id of a lease')
  const lease = source.properties.headers?.['x-fencerider-job-lease']
  return typeof lease === 'string' || Buffer.isBuffer(lease) ? lease.toString() : undefined
}

/**
 * @param {string | undefined} lease
 * @param {AbortSignal} signal
 * @returns {import('./fencerider').Job}
 */
function jobOf (lease, signal) {
  return {
    lease,
    signal,
    http: lease ? { 'Fencerider-Lease': lease } : {},
    amqp: lease ? { 'x-fencerider-lease': lease } : {},
    async fetch (input, options) {
      const request = input instanceof Request ? input : undefined
      const headers = new Headers(options?.headers ?? request?.headers)
      if (lease) headers.set('Fencerider-Lease', lease)
      const given = options?.signal ?? request?.signal
      return fetch(input, { ...options, headers, signal: given ? either(signal, given) : signal })
    }
  }
}

/**
 * @param {AbortSignal} signal
 * @param {AbortSignal} given
 * @returns {AbortSignal}
 */
function either (signal, given) {
  // AbortSignal.any holds its sources weakly, so Node could collect the caller's timeout before it fires.
  return Object.assign(AbortSignal.any([signal, given]), { given })
}

module.exports = { run, LeaseLost }
