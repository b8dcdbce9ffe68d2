// What does the sidecar hear of an error? The test plays the sidecar.
'use strict'
const assert = require('node:assert/strict')
const { execFile } = require('node:child_process')
const { randomUUID } = require('node:crypto')
const { once } = require('node:events')
const fs = require('node:fs')
const net = require('node:net')
const os = require('node:os')
const path = require('node:path')
const readline = require('node:readline')
const { test } = require('node:test')
const { promisify } = require('node:util')
const { run } = require('fencerider')

class OutOfStock extends Error {}

/** @param {string} lease */
const headers = (lease) => ({ 'x-fencerider-job-lease': lease })

/** @param {string} lease @param {string} type @param {string} message */
const failed = (lease, type, message) => ({ failed: { lease_id: lease, type, message } })

/** @param {string} lease @param {unknown} error */
async function throws (lease, error) {
  await assert.rejects(run(headers(lease), () => { throw error }), (thrown) => thrown === error)
}

test('the sidecar hears why a run has failed', async (t) => {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'fencerider-'))
  process.env.FENCERIDER_EVENTS_SOCKET = path.join(folder, 'events.sock')
  const server = net.createServer().listen(process.env.FENCERIDER_EVENTS_SOCKET)
  const first = run(headers('first'), () => {})
  const [sidecar] = await once(server, 'connection')
  t.after(() => { sidecar.destroy(); server.close(); fs.rmSync(folder, { recursive: true }) })
  const lines = readline.createInterface({ input: sidecar })[Symbol.asyncIterator]()
  const says = (/** @type {object} */ event) => sidecar.write(JSON.stringify(event) + '\n')

  /** Returns the lines before the stop of a further job, which is lost and then fails. */
  async function heard () {
    const lease = randomUUID()
    await assert.rejects(run(headers(lease), async (job) => {
      says({ event: 'lease_lost', lease: { lease_id: lease } })
      await once(job.signal, 'abort')
      throw new Error('the request was aborted')
    }))
    const all = []
    for (;;) {
      const next = await lines.next()
      assert.ok(!next.done, 'the library closed its connection')
      const line = JSON.parse(next.value)
      if (line.ack === lease) return all
      all.push(line)
    }
  }

  says({ event: 'snapshot', takes_errors: true })
  await first
  await throws('a', new TypeError('\nfirst\x1b\r\nsecond'))
  await throws('b', new OutOfStock('ü'.repeat(500)))
  await throws('c', 'a text')
  await throws('d', { get message () { throw new Error('of a getter') } })
  await throws('f', new AggregateError([new Error('connect ECONNREFUSED')]))
  await run(headers('a'), () => {})
  assert.deepEqual(await heard(), [
    failed('a', 'TypeError', 'first'),
    failed('b', 'OutOfStock', 'ü'.repeat(92) + '...'),
    failed('c', 'string', 'a text'),
    failed('d', 'Object', ''),
    failed('f', 'AggregateError', 'connect ECONNREFUSED'),
    { recovered: 'a' }
  ])

  for (let attempt = 0; attempt < 150; attempt++) await throws('g', new Error('busy'))
  await run(headers('g'), () => {})
  assert.deepEqual((await heard()).at(-1), { recovered: 'g' }, 'a success after more failures than are reported')

  const burst = Array.from({ length: 300 }, (_, n) => `burst-${n}`)
  for (const lease of burst) await throws(lease, new Error('down'))
  await run(headers('burst-299'), () => {})
  const ofBurst = [...await heard(), ...await heard(), ...await heard()]
  assert.deepEqual(ofBurst.filter((line) => line.failed), burst.slice(0, -1).map((lease) => failed(lease, 'Error', 'down')))

  says({ event: 'snapshot' }) // of an earlier sidecar
  await heard()
  await throws('e', new Error('unheard'))
  assert.deepEqual(await heard(), [])
})

test('a worker exits beside a sidecar that does not read its reports', async (t) => {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'fencerider-'))
  const socket = path.join(folder, 'events.sock')
  const server = net.createServer({ pauseOnConnect: true }, (worker) => {
    t.after(() => worker.destroy())
    worker.write(JSON.stringify({ event: 'snapshot', takes_errors: true }) + '\n')
  }).listen(socket)
  t.after(() => { server.close(); fs.rmSync(folder, { recursive: true }) })
  const failsOften = `(async () => {
    const { run } = require(${JSON.stringify(require.resolve('fencerider'))})
    for (let n = 0; n < 2000; n++) await run(${JSON.stringify(headers('a'))}, () => { throw new Error('x') }).catch(() => {})
  })()`

  const env = { ...process.env, FENCERIDER_EVENTS_SOCKET: socket }
  await assert.doesNotReject(promisify(execFile)(process.execPath, ['-e', failsOften], { env, timeout: 30_000 }))
})

test('a worker exits beside a sidecar that does not read its withdrawals', async (t) => {
  const failures = 1000 // a socket takes fewer withdrawals without a reader
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'fencerider-'))
  const socket = path.join(folder, 'events.sock')
  let heard = 0
  // The sidecar answers each failure with the loss of a further lease. At the last failure it restarts, answers, and stalls.
  const server = net.createServer({ pauseOnConnect: true }, (worker) => {
    t.after(() => worker.destroy())
    const says = (/** @type {object} */ event) => worker.write(JSON.stringify(event) + '\n')
    says({ event: 'snapshot', takes_errors: true, lost_jobs: [`answer-${heard}`] })
    if (heard === failures) return
    readline.createInterface({ input: worker }).on('line', (line) => {
      if (!JSON.parse(line).failed) return
      if (++heard === failures) worker.destroy()
      else says({ event: 'lease_lost', lease: { lease_id: `answer-${heard}` } })
    })
  }).listen(socket)
  t.after(() => { server.close(); fs.rmSync(folder, { recursive: true }) })
  const recoversOften = `(async () => {
    const { once } = require('node:events')
    const { run } = require(${JSON.stringify(require.resolve('fencerider'))})
    const headers = ${headers}
    const keepAlive = setInterval(() => {}, 1000) // the library's socket does not keep the process alive
    for (let n = 1; n <= ${failures}; n++) {
      await run(headers('job-' + n), () => { throw new Error('x') }).catch(() => {})
      await run(headers('answer-' + n), (job) => once(job.signal, 'abort')).catch(() => {})
    }
    clearInterval(keepAlive)
    for (let n = 1; n <= ${failures}; n++) await run(headers('job-' + n), () => {})
  })()`

  const env = { ...process.env, FENCERIDER_EVENTS_SOCKET: socket }
  await assert.doesNotReject(promisify(execFile)(process.execPath, ['-e', recoversOften], { env, timeout: 30_000 }))
  assert.equal(heard, failures)
})
