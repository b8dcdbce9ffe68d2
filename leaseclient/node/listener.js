// Reads the sidecar's event socket. The libraries for Go and Python follow the same rules.
'use strict'
const net = require('node:net')
const { describe } = require('./errors')
const { tokenOf } = require('./source')

const SNAPSHOT_WAIT_MS = 1000 // how long the first jobs of a process wait for the snapshot, and an own lease for its event
const MIN_BACKOFF_MS = 100 // between two attempts to connect
const MAX_BACKOFF_MS = 5000
const RESTART_WAIT_MS = 30_000 // how long an own lease outlives its sidecar: the default TTL
const SILENCE_STEP_MS = 1000 // the unit in which silence is counted; a pause of the worker adds one step, however long it takes
const HEARTBEAT_MS = 5000 // how long a sidecar may have gone on renewing leases after its last line
const UNKNOWN_TTL_MS = 300_000 // for a lease whose TTL the listener has not heard: the default of the longest TTL
const MAX_REMEMBERED = 10_000 // lost leases, and unsent lines
const MAX_UNANSWERED = 100 // failures between two lines of the sidecar; a socket takes them and as many withdrawals without a reader
const MAX_WAITING = 1024 // failures, and withdrawals; a sidecar remembers no more ended runs
const MAX_LINE = 64 << 20

/**
 * @typedef {object} Attempt A run is work under a lease.
 * @property {string} lease
 * @property {boolean} workerLease The lease has not come with a message.
 * @property {number} [token]
 * @property {boolean} [released] The lease was released during the run, and so cannot expire.
 * @property {AbortSignal} signal
 * @property {(reason: string) => void} markStale
 * @property {() => void} [tokenReady] Ends the wait for the lease's event.
 */

/**
 * @typedef {{lease_id: string, fencing_token?: number, ttl_ms?: number}} Lease
 * @typedef {{event: 'snapshot', leases?: Lease[], lost_jobs?: string[], resuming?: string[], takes_errors?: boolean}} Snapshot
 * @typedef {{event: 'lease_acquired' | 'lease_released' | 'lease_lost', lease: Lease, reason?: string, job_lost?: boolean}} Change
 * @typedef {{lease_id: string, type: string, message: string}} Failure
 * @typedef {{event: 'refused', code: string, lease_id: string}} Refusal
 */

/**
 * The one reader of a process. It connects at the first lease, and does not keep the process alive.
 *
 * A message's lease is not lost just because it is not held: the message can overtake its event,
 * and an acknowledgement releases the lease.
 */
class Listener {
  /** @type {Map<string, Set<Attempt>>} */ #attempts = new Map()
  /** @type {Map<string, Lease>} */ #held = new Map()
  /** @type {Map<string, string>} */ #lost = new Map() // with their reasons
  /** @type {Set<string>} */ #failed = new Set() // leases with a reported failure, the oldest first
  /** @type {Failure[]} */ #failures = [] // that wait for the sidecar's next line
  /** @type {string[]} */ #withdrawals = []
  /** @type {string[]} */ #unsent = []
  /** @type {net.Socket | undefined} */ #stream
  /** @type {Promise<void> | undefined} */ #ready
  #setReady = () => {}
  #warned = false
  #takesErrors = false
  #unanswered = 0
  #backoff = MIN_BACKOFF_MS
  #lastContact = 0
  #silence = 0

  constructor ({ connects = true } = {}) {
    if (!connects) this.#ready = Promise.resolve()
  }

  /** @param {Attempt} attempt */
  async watch (attempt) {
    this.#ready ??= this.#start()
    await this.#ready
    this.#attempts.set(attempt.lease, this.#attemptsOf(attempt.lease).add(attempt))
    const held = this.#held.get(attempt.lease)
    const reason = this.#lost.get(attempt.lease)
    if (attempt.workerLease) attempt.token = tokenOf(held?.fencing_token)
    if (reason) attempt.markStale(reason)
    else if (this.#silenceExceedsTTL(attempt.lease)) attempt.markStale('sidecar_silent')
    else if (attempt.workerLease && !held && this.#stream) await this.#awaitEvent(attempt)
  }

  /**
   * The token of an own lease comes with its event, which may be on its way.
   * @param {Attempt} attempt
   */
  #awaitEvent (attempt) {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, SNAPSHOT_WAIT_MS)
      attempt.tokenReady = () => resolve(clearTimeout(timer))
      attempt.signal.addEventListener('abort', attempt.tokenReady)
      this.#queryLease(attempt)
    })
  }

  /**
   * Ends a run. The last run of a lost lease tells the sidecar that the work has stopped.
   * @param {Attempt} attempt
   */
  forget (attempt) {
    const attempts = this.#attemptsOf(attempt.lease)
    attempts.delete(attempt)
    if (attempts.size > 0) return
    this.#attempts.delete(attempt.lease)
    if (attempt.signal.aborted) this.#send({ ack: attempt.lease })
  }

  /**
   * Tells the sidecar why a run has failed. It neither waits nor throws.
   * @param {Attempt} attempt
   * @param {unknown} error
   */
  reportFailure (attempt, error) {
    if (this.#failures.length >= MAX_WAITING) return
    this.#failures.push({ lease_id: attempt.lease, ...describe(error) })
    this.#flushReports()
    this.#failed.add(attempt.lease)
    if (this.#failed.size > MAX_REMEMBERED) {
      const [oldest] = this.#failed
      this.#failed.delete(oldest)
    }
  }

  /**
   * Withdraws the failure of an earlier attempt under the same lease.
   * @param {Attempt} attempt
   */
  reportSuccess (attempt) {
    if (!this.#failed.delete(attempt.lease)) return
    this.#failures = this.#failures.filter((failure) => failure.lease_id !== attempt.lease)
    if (this.#withdrawals.length < MAX_WAITING) this.#withdrawals.push(attempt.lease)
    this.#flushReports()
  }

  /** A withdrawal goes first, since the sidecar takes it only until the job is acknowledged. */
  #flushReports () {
    if (!this.#takesErrors) this.#dropReports()
    while (this.#withdrawals.length > 0 && this.#mayReport(2 * MAX_UNANSWERED)) this.#report({ recovered: this.#withdrawals.shift() })
    while (this.#failures.length > 0 && this.#mayReport(MAX_UNANSWERED)) this.#report({ failed: this.#failures.shift() })
  }

  #dropReports () {
    this.#failures = []
    this.#withdrawals = []
  }

  /**
   * A report waits unless it can go out at once, so that it delays no line about a lease. A write that waits for a
   * stalled sidecar would also keep the process alive.
   * @param {number} limit of the unanswered reports
   */
  #mayReport (limit) {
    return this.#unanswered < limit && this.#stream?.writable && this.#stream.writableLength === 0
  }

  /** @param {{failed?: Failure, recovered?: string}} line */
  #report (line) {
    this.#unanswered++
    this.#stream?.write(JSON.stringify(line) + '\n')
  }

  /** Waits for the first attempt to connect, so that a job that is already lost does not begin. */
  async #start () {
    const path = process.env.FENCERIDER_EVENTS_SOCKET
    if (!path) return this.#warn('FENCERIDER_EVENTS_SOCKET is not set')
    const timer = setTimeout(() => this.#warn('the sidecar does not answer'), SNAPSHOT_WAIT_MS)
    await new Promise((resolve) => {
      this.#setReady = () => resolve(undefined)
      this.#connect(path)
    })
    clearTimeout(timer)
  }

  /** @param {string} path */
  #connect (path) {
    const stream = net.connect({ path }).setEncoding('utf8').unref()
    let failure = new Error('the sidecar has refused this reader; its log says why')
    let rest = ''
    const step = setInterval(() => this.#countSilence(), SILENCE_STEP_MS).unref()
    stream.on('data', (data) => {
      this.#silence = 0
      this.#unanswered = 0
      step.refresh()
      const lines = (rest + data).split('\n')
      rest = lines.pop() ?? ''
      try {
        if (rest.length > MAX_LINE) throw new RangeError(`an event has more than ${MAX_LINE} bytes`)
        for (const line of lines) {
          const event = JSON.parse(line)
          this.#stream = stream
          this.handle(event)
        }
        this.#flushReports()
      } catch (error) {
        this.#stream = undefined
        stream.destroy(new Error(String(error)))
      }
    })
    stream.on('error', (error) => { failure = error })
    stream.on('end', () => stream.destroy())
    stream.on('close', () => {
      this.#silence = 0
      clearInterval(step)
      this.#reconnect(path, failure)
    })
  }

  /** Cancels the runs whose leases must have expired. Those leases stay held, since a sidecar that wakes says what is lost. */
  #countSilence () {
    this.#silence += SILENCE_STEP_MS
    for (const [lease, attempts] of this.#attempts) {
      for (const attempt of attempts) {
        if (!attempt.released && this.#silenceExceedsTTL(lease)) attempt.markStale('sidecar_silent')
      }
    }
  }

  /** @param {string} lease */
  #silenceExceedsTTL (lease) {
    const ttl = this.#held.get(lease)?.ttl_ms || UNKNOWN_TTL_MS
    return this.#silence >= ttl + HEARTBEAT_MS + SILENCE_STEP_MS
  }

  /**
   * @param {string} path
   * @param {NodeJS.ErrnoException} failure
   */
  #reconnect (path, failure) {
    const gotEvent = this.#stream !== undefined
    const gone = failure.code === 'ENOENT' || failure.code === 'ECONNREFUSED'
    this.#stream = undefined
    if (gone) this.#handleSidecarGone()
    if (gotEvent) this.#lastContact = performance.now()
    else this.#warn(`${path}: ${failure.code ?? failure.message}`)
    this.#backoff = gotEvent || gone ? MIN_BACKOFF_MS : Math.min(2 * this.#backoff, MAX_BACKOFF_MS)
    setTimeout(() => this.#connect(path), this.#backoff).unref()
  }

  /** @param {Snapshot | Change | Refusal | {event: 'heartbeat'}} event */
  handle (event) {
    switch (event.event) {
      case 'lease_acquired':
        this.#markHeld(event.lease)
        break
      case 'lease_released':
        this.#held.delete(event.lease.lease_id)
        for (const attempt of this.#attemptsOf(event.lease.lease_id)) attempt.released = true
        this.#interrupt(event.lease.lease_id, 'released', { workerLease: true })
        // This loss is not remembered: the next run can adopt the same lease.
        if (event.job_lost) this.#interrupt(event.lease.lease_id, 'released', { workerLease: false })
        break
      case 'lease_lost':
        this.#markLost(event.lease.lease_id, event.reason || 'unknown')
        break
      case 'refused':
        if (event.code === 'lease_lost' && !this.#held.has(event.lease_id)) {
          this.#interrupt(event.lease_id, 'unknown', { workerLease: true })
        }
        break
      case 'snapshot':
        this.#applySnapshot(event)
        break
      case 'heartbeat':
        this.#catchUp()
    }
  }

  /** @param {Snapshot} snapshot */
  #applySnapshot (snapshot) {
    this.#takesErrors = snapshot.takes_errors === true
    this.#dropReports() // the sidecar may be a new one
    const before = this.#held
    this.#held = new Map()
    for (const lease of snapshot.leases ?? []) this.#markHeld(lease)
    // A sidecar that has restarted without its state file does not know what was lost.
    for (const lease of before.keys()) {
      if (snapshot.resuming?.includes(lease)) this.#interrupt(lease, 'sidecar_gone', { workerLease: false })
      else if (!this.#held.has(lease)) this.#markLost(lease, 'unknown')
    }
    for (const lease of snapshot.lost_jobs ?? []) this.#markLost(lease, 'unknown')
    this.#catchUp()
    this.#warned = false
    this.#setReady()
  }

  /** Messages have gone back to their queues. The next sidecar may resume an own lease. */
  #handleSidecarGone () {
    const expired = performance.now() - this.#lastContact > RESTART_WAIT_MS
    for (const lease of this.#held.keys()) {
      this.#interrupt(lease, 'sidecar_gone', { workerLease: false })
      if (expired) this.#interrupt(lease, 'sidecar_gone', { workerLease: true })
    }
  }

  /** @param {Lease} lease */
  #markHeld (lease) {
    this.#held.set(lease.lease_id, lease)
    this.#lost.delete(lease.lease_id)
    for (const attempt of this.#attemptsOf(lease.lease_id)) {
      if (attempt.workerLease) attempt.token = tokenOf(lease.fencing_token)
      attempt.tokenReady?.()
    }
  }

  /**
   * @param {string} lease
   * @param {string} reason
   */
  #markLost (lease, reason) {
    this.#held.delete(lease)
    if (!this.#lost.has(lease)) this.#lost.set(lease, reason)
    if (this.#lost.size > MAX_REMEMBERED) {
      const [oldest] = this.#lost.keys()
      this.#lost.delete(oldest)
    }
    for (const attempt of this.#attemptsOf(lease)) attempt.markStale(reason)
  }

  /**
   * @param {string} lease
   * @param {string} reason
   * @param {{workerLease: boolean}} kind
   */
  #interrupt (lease, reason, { workerLease }) {
    for (const attempt of this.#attemptsOf(lease)) {
      if (attempt.workerLease === workerLease) attempt.markStale(reason)
    }
  }

  /**
   * @param {string} lease
   * @returns {Set<Attempt>}
   */
  #attemptsOf (lease) {
    return this.#attempts.get(lease) ?? new Set()
  }

  #catchUp () {
    this.#flush()
    for (const attempts of this.#attempts.values()) {
      for (const attempt of attempts) this.#queryLease(attempt)
    }
  }

  /**
   * An own lease that is not held has ended, or is being resumed. The sidecar's refusal says which.
   * @param {Attempt} attempt
   */
  #queryLease (attempt) {
    const inDoubt = attempt.workerLease && !attempt.signal.aborted && !this.#held.has(attempt.lease)
    if (inDoubt && this.#stream) this.#send({ alive: attempt.lease })
  }

  /** @param {{ack: string} | {alive: string}} line */
  #send (line) {
    if (this.#unsent.length < MAX_REMEMBERED) this.#unsent.push(JSON.stringify(line) + '\n')
    this.#flush()
  }

  /** Lines that cannot be written go out at the next heartbeat or snapshot. */
  #flush () {
    if (!this.#stream?.writable || this.#stream.writableNeedDrain) return
    for (const line of this.#unsent.splice(0)) this.#stream.write(line)
  }

  /** @param {string} why */
  #warn (why) {
    if (!this.#warned) process.emitWarning(`fencerider cannot listen for lost leases: ${why}`)
    this.#warned = true
    this.#setReady()
  }
}

module.exports = { Listener }
