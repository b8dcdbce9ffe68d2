// Tests of the library for Node that need no server. make check also reads this file, so each source must fit the types.
'use strict'
const assert = require('node:assert/strict')
const { once } = require('node:events')
const fs = require('node:fs')
const net = require('node:net')
const os = require('node:os')
const path = require('node:path')
const { test } = require('node:test')
const { setImmediate: turn } = require('node:timers/promises')
const fencerider = require('fencerider')

const { run, LeaseLost, testing } = fencerider

/** The declarations of NestJS 11. */
class RmqContext {
  /** @param {object} message */
  constructor (message) { this.args = [message] }
  /** @returns {Record<string, any>} */
  getMessage () { return this.args[0] }
}

/**
 * @param {Record<string, unknown> | undefined} headers
 * @returns {Record<string, fencerider.Source>}
 */
function sourcesWith (headers) {
  const message = { fields: { deliveryTag: 1 }, properties: { headers }, content: Buffer.from('{}') }
  const flat = { deliveryTag: 1, body: {}, ...(headers && { headers }) }
  const context = new RmqContext(message)
  const wrapped = { ...message, getMessage: () => ({ order_id: 7 }) }
  return { amqplib: message, wrapped, 'rabbitmq-client': flat, context, NestJS: context.getMessage(), properties: message.properties, headers }
}

/** @param {fencerider.Job} job @returns {Promise<never>} */
async function untilLost (job) {
  if (!job.lost) await once(job.signal, 'abort')
  throw new Error('of a client')
}

test('every client gives the lease and the token, or neither', async () => {
  const lease = testing.lease({ token: 7 })
  const bytes = { 'x-fencerider-job-lease': Buffer.from(lease.id), 'x-fencerider-job-token': Buffer.from('7') }
  for (const [name, source] of Object.entries({ ...sourcesWith(lease.headers), bytes, id: lease.id })) {
    assert.deepEqual(await run(source, (job) => [job.lease, job.token, job.lost, job.reason]), [lease.id, 7, false, undefined], name)
  }

  for (const headers of [undefined, {}, { traceparent: '00', 'x-death': [{ count: 1 }] }]) {
    for (const [name, source] of Object.entries(sourcesWith(headers))) {
      assert.deepEqual(await run(source, (job) => [job.lease, job.token, job.amqp]), [undefined, undefined, {}], name)
    }
  }
})

test('a token is never rounded', async () => {
  const headers = { ...testing.lease().headers, 'x-fencerider-job-token': '9007199254740993' }
  assert.equal(await run(headers, (job) => job.token), undefined)
})

test('a source that cannot be read is an error', async () => {
  const { headers } = testing.lease()
  const message = { properties: { headers } }
  /** @type {unknown[]} */
  const sources = [
    7, true, () => {}, [], [message], { message }, Promise.resolve(message), Buffer.from('{}'), new Map(Object.entries(headers)),
    { deliveryTag: 1 }, { properties: { headers: 'text' } }, { headers: new Map() }, { 'x-fencerider-job-lease': 7 }
  ]
  for (const source of sources) {
    await assert.rejects(run(/** @type {fencerider.Source} */ (source), () => assert.fail('the work begins')), TypeError)
  }
})

test('a stale attempt says why, and calls each callback once', async () => {
  const lease = testing.lease()
  /** @type {string[]} */
  const calls = []
  const warned = once(process, 'warning')

  await assert.rejects(run(lease.headers, (job) => {
    job.onLost(() => { throw new Error('of the worker') })
    job.onLost(() => turn().then(() => calls.push('slow')))
    job.onLost(() => calls.push('removed'))()
    lease.lose('max_lifetime')
    lease.lose('expired')
    job.onLost(() => calls.push(`late ${job.lost} ${job.reason}`))
    return untilLost(job)
  }), { name: 'LeaseLost', reason: 'max_lifetime', message: `the job has lost its lease (${lease.id})` })

  assert.deepEqual(calls, ['late true max_lifetime', 'slow'])
  assert.match((await warned)[0].message, /job\.onLost callback failed.*of the worker/)
  await assert.rejects(run(lease.id, () => assert.fail('the work begins')), { reason: 'max_lifetime' })
})

test('no callback runs after the job', async () => {
  const lease = testing.lease()
  let calls = 0

  const job = await run(lease.headers, (job) => { lease.lose(); return job })
  job.onLost(() => calls++)

  assert.equal(calls, 0)
})

test('only a stale attempt that fails marks the headers for a retry', async () => {
  const lease = testing.lease()
  const headers = { ...lease.headers }

  await assert.rejects(run({ headers }, () => { throw new RangeError() }), RangeError)
  await run({ headers }, () => lease.lose())
  assert.deepEqual(headers, lease.headers)

  await assert.rejects(run({ headers }, untilLost), LeaseLost)
  assert.deepEqual(headers, { ...lease.headers, 'x-fencerider-lease': lease.id, 'x-fencerider-drop-if-lost': true })
  await assert.rejects(run(Object.freeze(lease.headers), untilLost), LeaseLost)
})

test('fetch gives PouchDB an attachment as a Buffer', async () => {
  const response = await run(testing.lease().headers, (job) => job.fetch('data:text/plain,boxes'))
  assert.deepEqual(await Reflect.get(response, 'buffer')(), Buffer.from('boxes'))
})

test('silence cancels a job whose lease must have expired, and a pause of the worker does not', async (t) => {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'fr'))
  const server = net.createServer().listen(process.env.FENCERIDER_EVENTS_SOCKET = path.join(folder, 'events.sock'))
  const connected = once(server, 'connection')
  /** @param {string} lease @returns {Promise<fencerider.Job>} */
  const begin = (lease) => new Promise((resolve) => run(lease, (job) => { resolve(job); return untilLost(job) }).catch(() => {}))
  const beginning = Promise.all([begin('short'), begin('long')])
  const [sidecar] = await connected
  t.after(() => { sidecar.destroy(); server.close(); fs.rmSync(folder, { recursive: true }) })
  const says = (/** @type {object} */ event) => sidecar.write(JSON.stringify(event) + '\n')
  says({ event: 'snapshot', leases: [{ lease_id: 'short', ttl_ms: 1000 }, { lease_id: 'long', ttl_ms: 3600_000 }] })
  const [short, long] = await beginning

  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 8000)
  await turn()
  await turn()
  sidecar.once('data', () => says({ event: 'lease_acquired', lease: { lease_id: 'overtaken', fencing_token: 4 } }))
  assert.equal((await begin('overtaken')).token, 4)
  assert.equal(short.lost, false)

  await once(short.signal, 'abort')
  assert.equal(short.reason, 'sidecar_silent')
  assert.equal(long.lost, false)
  await assert.rejects(run('short', () => assert.fail('the work begins')), { reason: 'sidecar_silent' })
})
