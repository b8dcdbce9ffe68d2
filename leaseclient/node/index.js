// Adds a job's lease ID to its writes, and aborts the job if it loses that lease. The public API is
// documented in fencerider.d.ts.
//
// The job is always passed as an argument, and never stored as implicit context, so that a
// concurrency limiter or an in-process queue can't mix up two jobs.
'use strict'
const { randomUUID } = require('node:crypto')
const { setMaxListeners } = require('node:events')
const { Listener } = require('./listener')
const { read, JOB_HEADER, TOKEN_HEADER } = require('./source')

const MESSAGE_HEADER = 'x-fencerider-lease'
const DROP_HEADER = 'x-fencerider-drop-if-lost'
// The prefix of the lease IDs that testing.lease creates. Real lease IDs never start with it.
const TEST_PREFIX = 'fencerider-test-'

const processListener = new Listener()
const testListener = new Listener({ connects: false })

class LeaseLost extends Error {
  name = 'LeaseLost'
  /** @type {string | undefined} */ reason
}

/** The callbacks that one attempt has registered with job.onLost. */
class Callbacks {
  /** @type {Promise<unknown>[]} */ #calls = []
  #ended = false
  #signal

  /** @param {AbortSignal} signal */
  constructor (signal) {
    this.#signal = signal
  }

  /** @param {() => unknown} callback */
  add (callback) {
    if (typeof callback !== 'function') throw new TypeError('job.onLost expects a function')
    const warn = (/** @type {unknown} */ error) => process.emitWarning(`a job.onLost callback failed: ${error}`)
    const call = () => {
      if (!this.#ended) this.#calls.push(new Promise((resolve) => resolve(callback())).catch(warn))
    }
    if (this.#signal.aborted) call()
    else this.#signal.addEventListener('abort', call)
    return () => this.#signal.removeEventListener('abort', call)
  }

  /**
   * Prevents further callbacks from starting, so that they can't interfere with the worker's next
   * job. Returns the promises of the callbacks that have already started.
   */
  end () {
    this.#ended = true
    return this.#calls
  }
}

/** @type {typeof import('./fencerider').run} */
async function run (source, work) {
  const { lease, token, headers } = read(source)
  const controller = new AbortController()
  const { signal } = controller
  setMaxListeners(Infinity, signal)
  const callbacks = new Callbacks(signal)
  if (!lease) return work(jobOf({ signal }, callbacks))

  const listener = lease.startsWith(TEST_PREFIX) ? testListener : processListener
  /** @type {import('./listener').Attempt} */
  const attempt = {
    lease,
    token,
    workerLease: typeof source === 'string',
    signal,
    markStale: (reason) => controller.abort(Object.assign(new LeaseLost(`the job has lost its lease (${lease})`), { reason }))
  }
  await listener.watch(attempt)
  try {
    signal.throwIfAborted()
    const result = await work(jobOf(attempt, callbacks))
    listener.reportSuccess(attempt)
    return result
  } catch (error) {
    if (!signal.aborted) {
      if (!(error instanceof LeaseLost)) listener.reportFailure(attempt, error)
      throw error
    }
    if (headers) markRetry(headers, lease)
    if (error === signal.reason) throw error
    // Each client library throws its own error type when it is aborted, so convert the error to
    // LeaseLost.
    throw Object.assign(new LeaseLost(signal.reason.message, { cause: error }), { reason: signal.reason.reason })
  } finally {
    for (const call of callbacks.end()) await call
    listener.forget(attempt)
  }
}

/**
 * Marks a stale attempt's message headers, so that the sidecar discards any retry message that a
 * framework creates by copying them. Frozen headers are left unchanged.
 * @param {object} headers
 * @param {string} lease
 */
function markRetry (headers, lease) {
  Reflect.set(headers, MESSAGE_HEADER, lease)
  Reflect.set(headers, DROP_HEADER, true)
}

/**
 * @param {{lease?: string, token?: number, signal: AbortSignal}} attempt
 * @param {Callbacks} callbacks
 * @returns {import('./fencerider').Job}
 */
function jobOf (attempt, callbacks) {
  const { lease, signal } = attempt
  return {
    lease,
    get token () { return attempt.token },
    get lost () { return signal.aborted },
    get reason () { return signal.reason?.reason },
    onLost: (callback) => callbacks.add(callback),
    signal,
    http: lease ? { 'Fencerider-Lease': lease } : {},
    amqp: lease ? { [MESSAGE_HEADER]: lease } : {},
    async fetch (input, options) {
      const request = input instanceof Request ? input : undefined
      const headers = new Headers(options?.headers ?? request?.headers)
      if (lease) headers.set('Fencerider-Lease', lease)
      const given = options?.signal ?? request?.signal
      const response = await fetch(input, { ...options, headers, signal: given ? either(signal, given) : signal })
      // Add node-fetch's buffer() method, which PouchDB uses to read attachments in Node. Without
      // it, PouchDB returns a Blob or no data.
      return Object.assign(response, { buffer: async () => Buffer.from(await response.arrayBuffer()) })
    }
  }
}

/**
 * @param {AbortSignal} signal
 * @param {AbortSignal} given
 * @returns {AbortSignal}
 */
function either (signal, given) {
  // Keep a strong reference to the caller's signal. AbortSignal.any holds its sources weakly, so a
  // timeout signal could otherwise be garbage collected before it fires.
  return Object.assign(AbortSignal.any([signal, given]), { given })
}

/** @type {typeof import('./fencerider').testing} */
const testing = {
  lease ({ token = 1 } = {}) {
    const lease = { lease_id: TEST_PREFIX + randomUUID(), fencing_token: token }
    testListener.handle({ event: 'lease_acquired', lease })
    return {
      id: lease.lease_id,
      headers: { [JOB_HEADER]: lease.lease_id, [TOKEN_HEADER]: String(token) },
      lose: (reason = 'revoked') => testListener.handle({ event: 'lease_lost', lease, reason })
    }
  }
}

module.exports = { run, LeaseLost, testing }
