// Reads lease events from the sidecar's event socket, using the same rules as the Go and Python
// libraries.
'use strict'
const net = require('node:net')
const { describe } = require('./errors')
const { tokenOf } = require('./source')

// How long the first jobs in a process wait for the sidecar's initial snapshot event. A job started
// with a lease ID waits equally long for its lease_acquired event.
const SNAPSHOT_WAIT_MS = 1000
// The shortest delay between attempts to connect to the event socket.
const MIN_BACKOFF_MS = 100
const MAX_BACKOFF_MS = 5000
// How long a job started with a lease ID keeps running while the sidecar is down, in case a
// restarted sidecar resumes the lease. This equals the default lease TTL.
const RESTART_WAIT_MS = 30_000
// The sidecar's silence is counted in timer ticks of this length instead of by the clock, so that a
// pause of the worker counts as only one tick, however long it lasts.
const SILENCE_STEP_MS = 1000
// The sidecar's heartbeat interval. The sidecar may keep renewing leases for this long after its
// last event.
const HEARTBEAT_MS = 5000
// The TTL to assume if a lease's real TTL is unknown. It is the maximum TTL under the sidecar's
// default settings.
const UNKNOWN_TTL_MS = 300_000
// The size limit for the lists of lost leases and failed leases, and for the queue of lines not yet
// sent to the sidecar.
const MAX_REMEMBERED = 10_000
// The most failure reports that are sent before the sidecar's next event arrives. The socket buffer
// can hold this many reports, and as many withdrawals, even if the sidecar isn't reading.
const MAX_UNANSWERED = 100
// The most failure reports, and the most withdrawals, that are queued. Queuing more would be
// pointless, because the sidecar remembers only this many finished attempts.
const MAX_WAITING = 1024
const MAX_LINE = 64 << 20

/**
 * @typedef {object} Attempt One execution of a job under a lease, as tracked by the listener.
 * @property {string} lease
 * @property {boolean} workerLease True if the worker passed in the lease ID, and false if the lease
 *   was delivered with a message.
 * @property {number} [token]
 * @property {boolean} [released] True if the lease was released during the attempt, so that it can
 *   no longer expire.
 * @property {boolean} [started] True if the lease wasn't already lost when the attempt began.
 * @property {AbortSignal} signal
 * @property {(reason: string) => void} markStale
 * @property {() => void} [tokenReady] Stops waiting for the lease_acquired event that carries the
 *   fencing token.
 */

/**
 * @typedef {{lease_id: string, fencing_token?: number, ttl_ms?: number}} Lease
 * @typedef {{event: 'snapshot', leases?: Lease[], lost_jobs?: string[], resuming?: string[], takes_errors?: boolean,
 *   takes_interrupts?: boolean}} Snapshot
 * @typedef {{event: 'lease_acquired' | 'lease_released' | 'lease_lost', lease: Lease, reason?: string, job_lost?: boolean}} Change
 * @typedef {{lease_id: string, type: string, message: string}} Failure
 * @typedef {{event: 'refused', code: string, lease_id: string}} Refusal
 */

/**
 * Reads the event socket for the whole process. It connects when the first lease is watched, and
 * doesn't keep the process alive.
 *
 * A lease that was delivered with a message isn't considered lost merely because it is missing from
 * the held leases. The message can arrive before the lease_acquired event, and acknowledging the
 * message releases the lease normally.
 */
class Listener {
  /** @type {Map<string, Set<Attempt>>} */ #attempts = new Map()
  /** @type {Map<string, Lease>} */ #held = new Map()
  // Maps the IDs of recently lost leases to the reason for the loss.
  /** @type {Map<string, string>} */ #lost = new Map()
  // The lease IDs for which a failure was reported, oldest first.
  /** @type {Set<string>} */ #failed = new Set()
  // Failure reports that haven't been sent yet. Sending is retried when the sidecar's next event
  // arrives.
  /** @type {Failure[]} */ #failures = []
  /** @type {string[]} */ #withdrawals = []
  /** @type {string[]} */ #unsent = []
  /** @type {net.Socket | undefined} */ #stream
  /** @type {Promise<void> | undefined} */ #ready
  #setReady = () => {}
  #warned = false
  #takesErrors = false
  #takesInterrupts = false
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
    attempt.started = !attempt.signal.aborted
    this.#announce(attempt)
  }

  /**
   * Tells the sidecar that the attempt's work can outlive it, because the library won't end the
   * process.
   * @param {Attempt} attempt
   */
  #announce (attempt) {
    if (this.#takesInterrupts && attempt.started && !attempt.workerLease) this.#send({ interrupts: attempt.lease })
  }

  /**
   * Waits for the lease_acquired event of a lease that the worker passed in by ID. That event
   * carries the fencing token, and may still be in transit.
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
   * Unregisters an attempt. If it was the last attempt under a lost lease, this tells the sidecar
   * that all work under that lease has stopped.
   * @param {Attempt} attempt
   */
  forget (attempt) {
    const attempts = this.#attemptsOf(attempt.lease)
    attempts.delete(attempt)
    if (attempts.size > 0) return
    this.#attempts.delete(attempt.lease)
    if (!attempt.signal.aborted) return
    // Repeat the announcement, because the sidecar may have been restarted.
    this.#announce(attempt)
    this.#send({ ack: attempt.lease })
  }

  /**
   * Reports a failed attempt's error to the sidecar, without blocking or throwing.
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
   * Withdraws any failure that was reported earlier under the same lease.
   * @param {Attempt} attempt
   */
  reportSuccess (attempt) {
    if (!this.#failed.delete(attempt.lease)) return
    this.#failures = this.#failures.filter((failure) => failure.lease_id !== attempt.lease)
    if (this.#withdrawals.length < MAX_WAITING) this.#withdrawals.push(attempt.lease)
    this.#flushReports()
  }

  /**
   * Sends queued failure reports, and withdrawals of earlier reports. Withdrawals are sent first,
   * because the sidecar accepts a withdrawal only until the job is acknowledged.
   */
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
   * Returns whether a failure report can be written without buffering. A buffered report would
   * delay the more urgent messages about leases, and would keep the process alive if the sidecar
   * stalled.
   * @param {number} limit The most reports that may be sent before the sidecar's next event.
   */
  #mayReport (limit) {
    return this.#unanswered < limit && this.#stream?.writable && this.#stream.writableLength === 0
  }

  /** @param {{failed?: Failure, recovered?: string}} line */
  #report (line) {
    this.#unanswered++
    this.#stream?.write(JSON.stringify(line) + '\n')
  }

  /**
   * Connects to the event socket and waits for the result of the first attempt, so that a job whose
   * lease is already lost doesn't start.
   */
  async #start () {
    const path = process.env.FENCERIDER_EVENTS_SOCKET
    if (!path) return this.#warn('FENCERIDER_EVENTS_SOCKET is not set')
    const timer = setTimeout(() => this.#warn('the sidecar did not respond on FENCERIDER_EVENTS_SOCKET'), SNAPSHOT_WAIT_MS)
    await new Promise((resolve) => {
      this.#setReady = () => resolve(undefined)
      this.#connect(path)
    })
    clearTimeout(timer)
  }

  /** @param {string} path */
  #connect (path) {
    const stream = net.connect({ path }).setEncoding('utf8').unref()
    let failure = new Error("the sidecar refused the connection to its event socket; see the sidecar's log for the reason")
    let rest = ''
    const step = setInterval(() => this.#countSilence(), SILENCE_STEP_MS).unref()
    stream.on('data', (data) => {
      this.#silence = 0
      this.#unanswered = 0
      step.refresh()
      const lines = (rest + data).split('\n')
      rest = lines.pop() ?? ''
      try {
        if (rest.length > MAX_LINE) throw new RangeError(`an event from the sidecar exceeds the limit of ${MAX_LINE} bytes`)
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

  /**
   * Adds one tick to the sidecar's silence, and aborts the attempts whose leases must have expired
   * by now. Those leases remain in #held, because the sidecar will report which leases were really
   * lost if it recovers.
   */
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
        // Don't add the lease to #lost, because the next attempt may adopt the same lease.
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
    this.#takesInterrupts = snapshot.takes_interrupts === true
    // Discard unsent failure reports, because the snapshot may come from a restarted sidecar.
    this.#dropReports()
    const before = this.#held
    this.#held = new Map()
    for (const lease of snapshot.leases ?? []) this.#markHeld(lease)
    // Abort attempts whose lease was held before but is missing from the snapshot. Checking
    // lost_jobs isn't enough, because a sidecar that restarted without its state file doesn't know
    // which leases were lost.
    for (const lease of before.keys()) {
      if (snapshot.resuming?.includes(lease)) this.#interrupt(lease, 'sidecar_gone', { workerLease: false })
      else if (!this.#held.has(lease)) this.#markLost(lease, 'unknown')
    }
    for (const lease of snapshot.lost_jobs ?? []) this.#markLost(lease, 'unknown')
    this.#catchUp()
    this.#warned = false
    this.#setReady()
  }

  /**
   * Aborts attempts when the sidecar is unreachable. Jobs that came from a message are aborted
   * immediately, because the broker has requeued their messages. Jobs started with a lease ID are
   * aborted only after RESTART_WAIT_MS, because a restarted sidecar may resume their leases.
   */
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
   * Asks the sidecar about a lease that the worker passed in by ID but that isn't known to be held.
   * Either the lease no longer exists, or a restarted sidecar is still resuming it. In the first
   * case, the sidecar refuses the query with the code lease_lost.
   * @param {Attempt} attempt
   */
  #queryLease (attempt) {
    const inDoubt = attempt.workerLease && !attempt.signal.aborted && !this.#held.has(attempt.lease)
    if (inDoubt && this.#stream) this.#send({ alive: attempt.lease })
  }

  /** @param {{ack: string} | {alive: string} | {interrupts: string}} line */
  #send (line) {
    if (this.#unsent.length < MAX_REMEMBERED) this.#unsent.push(JSON.stringify(line) + '\n')
    this.#flush()
  }

  /**
   * Writes queued lines to the sidecar. If the socket isn't writable, the lines are retried at the
   * next heartbeat or snapshot event.
   */
  #flush () {
    if (!this.#stream?.writable || this.#stream.writableNeedDrain) return
    for (const line of this.#unsent.splice(0)) this.#stream.write(line)
  }

  /** @param {string} why */
  #warn (why) {
    if (!this.#warned) {
      process.emitWarning(`fencerider cannot listen for lost leases, so a job that loses its lease may keep running: ${why}`)
    }
    this.#warned = true
    this.#setReady()
  }
}

module.exports = { Listener }
