// Reads the sidecar's event socket. The libraries for Go and Python follow the same rules.
'use strict'
const net = require('node:net')

const SNAPSHOT_WAIT_MS = 1000 // how long the first jobs of a process wait for the snapshot
const SHORTEST_PAUSE_MS = 100 // between two attempts to connect
const LONGEST_PAUSE_MS = 5000
const RESTART_WAIT_MS = 30_000 // how long an own lease outlives its sidecar: the default TTL
const MAX_REMEMBERED = 10_000 // lost leases, and unsent lines
const MAX_LINE = 64 << 20

/**
 * A run is work under a lease. An own lease is one that has not come with a message.
 * @typedef {{lease: string, own: boolean, signal: AbortSignal, lose: () => void}} Run
 * @typedef {{lease_id: string}} Lease
 * @typedef {{event: 'snapshot', leases?: Lease[], lost_jobs?: string[], resuming?: string[]}} Snapshot
 * @typedef {{event: 'lease_acquired' | 'lease_released' | 'lease_lost', lease: Lease, job_lost?: boolean}} Change
 * @typedef {{event: 'refused', code: string, lease_id: string}} Refusal
 */

/**
 * The one reader of a process. It connects at the first lease, and does not keep the process alive.
 *
 * A message's lease is not lost just because it is not held: the message can overtake its event,
 * and an acknowledgement releases the lease.
 */
class Listener {
  /** @type {Map<string, Set<Run>>} */ #runs = new Map()
  /** @type {Set<string>} */ #held = new Set()
  /** @type {Set<string>} */ #lost = new Set()
  /** @type {string[]} */ #unsent = []
  /** @type {net.Socket | undefined} */ #stream
  /** @type {Promise<void> | undefined} */ #ready
  #setReady = () => {}
  #warned = false
  #pause = SHORTEST_PAUSE_MS
  #lastHeard = 0

  /** @param {Run} run */
  async watch (run) {
    this.#ready ??= this.#start()
    await this.#ready
    this.#runs.set(run.lease, this.#runsOf(run.lease).add(run))
    if (this.#lost.has(run.lease)) run.lose()
    else this.#askAbout(run)
  }

  /**
   * Ends a run. The last run of a lost lease tells the sidecar that the work has stopped.
   * @param {Run} run
   */
  forget (run) {
    const runs = this.#runsOf(run.lease)
    runs.delete(run)
    if (runs.size > 0) return
    this.#runs.delete(run.lease)
    if (run.signal.aborted) this.#send({ ack: run.lease })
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
    stream.on('data', (data) => {
      const lines = (rest + data).split('\n')
      rest = lines.pop() ?? ''
      try {
        if (rest.length > MAX_LINE) throw new RangeError(`an event has more than ${MAX_LINE} bytes`)
        for (const line of lines) {
          const event = JSON.parse(line)
          this.#stream = stream
          this.#handle(event)
        }
      } catch (error) {
        this.#stream = undefined
        stream.destroy(new Error(String(error)))
      }
    })
    stream.on('error', (error) => { failure = error })
    stream.on('end', () => stream.destroy())
    stream.on('close', () => this.#reconnect(path, failure))
  }

  /**
   * @param {string} path
   * @param {NodeJS.ErrnoException} failure
   */
  #reconnect (path, failure) {
    const heard = this.#stream !== undefined
    const gone = failure.code === 'ENOENT' || failure.code === 'ECONNREFUSED'
    this.#stream = undefined
    if (gone) this.#sidecarGone()
    if (heard) this.#lastHeard = performance.now()
    else this.#warn(`${path}: ${failure.code ?? failure.message}`)
    this.#pause = heard || gone ? SHORTEST_PAUSE_MS : Math.min(2 * this.#pause, LONGEST_PAUSE_MS)
    setTimeout(() => this.#connect(path), this.#pause).unref()
  }

  /** @param {Snapshot | Change | Refusal | {event: 'heartbeat'}} event */
  #handle (event) {
    switch (event.event) {
      case 'lease_acquired':
        this.#hold(event.lease.lease_id)
        break
      case 'lease_released':
        this.#held.delete(event.lease.lease_id)
        this.#cancel(event.lease.lease_id, { own: true })
        // This loss is not remembered: the next run can adopt the same lease.
        if (event.job_lost) this.#cancel(event.lease.lease_id, { own: false })
        break
      case 'lease_lost':
        this.#lose(event.lease.lease_id)
        break
      case 'refused':
        if (event.code === 'lease_lost' && !this.#held.has(event.lease_id)) this.#cancel(event.lease_id, { own: true })
        break
      case 'snapshot':
        this.#takeSnapshot(event)
        break
      case 'heartbeat':
        this.#catchUp()
    }
  }

  /** @param {Snapshot} snapshot */
  #takeSnapshot (snapshot) {
    const before = this.#held
    this.#held = new Set()
    for (const lease of snapshot.leases ?? []) this.#hold(lease.lease_id)
    // A sidecar that has restarted without its state file does not know what was lost.
    for (const lease of before) {
      if (snapshot.resuming?.includes(lease)) this.#cancel(lease, { own: false })
      else if (!this.#held.has(lease)) this.#lose(lease)
    }
    for (const lease of snapshot.lost_jobs ?? []) this.#lose(lease)
    this.#catchUp()
    this.#warned = false
    this.#setReady()
  }

  /** Messages have gone back to their queues. The next sidecar may resume an own lease. */
  #sidecarGone () {
    const expired = performance.now() - this.#lastHeard > RESTART_WAIT_MS
    for (const lease of this.#held) {
      this.#cancel(lease, { own: false })
      if (expired) this.#cancel(lease, { own: true })
    }
  }

  /** @param {string} lease */
  #hold (lease) {
    this.#held.add(lease)
    this.#lost.delete(lease)
  }

  /** @param {string} lease */
  #lose (lease) {
    this.#held.delete(lease)
    this.#lost.add(lease)
    if (this.#lost.size > MAX_REMEMBERED) {
      const [oldest] = this.#lost
      this.#lost.delete(oldest)
    }
    for (const run of this.#runsOf(lease)) run.lose()
  }

  /**
   * @param {string} lease
   * @param {{own: boolean}} kind
   */
  #cancel (lease, { own }) {
    for (const run of this.#runsOf(lease)) {
      if (run.own === own) run.lose()
    }
  }

  /**
   * @param {string} lease
   * @returns {Set<Run>}
   */
  #runsOf (lease) {
    return this.#runs.get(lease) ?? new Set()
  }

  #catchUp () {
    this.#flush()
    for (const runs of this.#runs.values()) {
      for (const run of runs) this.#askAbout(run)
    }
  }

  /**
   * An own lease that is not held has ended, or is being resumed. The sidecar's refusal says which.
   * @param {Run} run
   */
  #askAbout (run) {
    const inDoubt = run.own && !run.signal.aborted && !this.#held.has(run.lease)
    if (inDoubt && this.#stream) this.#send({ alive: run.lease })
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
