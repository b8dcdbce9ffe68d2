// Extracts the lease ID and fencing token from the message formats of the supported RabbitMQ
// clients.
'use strict'

const JOB_HEADER = 'x-fencerider-job-lease'
const TOKEN_HEADER = 'x-fencerider-job-token'
// How many levels deep to search an unrecognized object for the lease header. This is enough to
// detect a message wrapped in another object.
const SEARCH_DEPTH = 3

/** @typedef {Record<string, unknown>} Table */

/**
 * @param {unknown} source
 * @returns {{lease: string | undefined, token?: number, headers?: Table}}
 */
function read (source) {
  if (typeof source === 'string') return { lease: source }
  const headers = headersOf(source)
  const lease = textOf(headers?.[JOB_HEADER])
  if (!lease) return { lease: undefined }
  return { lease, token: tokenOf(Number(String(headers?.[TOKEN_HEADER]))), headers }
}

/**
 * @param {unknown} source
 * @returns {Table | undefined}
 */
function headersOf (source) {
  if (source === null || source === undefined) return undefined
  if (!isObject(source)) throw unreadable()
  if (JOB_HEADER in source) return source
  if (isObject(source.properties)) return tableOf(source.properties.headers) // amqplib, rascal or @cloudamqp/amqp-client.
  if (typeof source.getMessage === 'function') return headersOf(source.getMessage()) // A NestJS RmqContext.
  if (isObject(source.headers)) return tableOf(source.headers) // A rabbitmq-client message, or a message's properties.
  if ('deliveryTag' in source) {
    if ('body' in source) return tableOf(source.headers)
    // The caller passed message.fields, which doesn't contain the headers.
    throw unreadable()
  }
  if (hidesLease(source, SEARCH_DEPTH)) throw unreadable()
  return tableOf(source)
}

/**
 * @param {unknown} headers
 * @returns {Table | undefined}
 */
function tableOf (headers) {
  if (headers === null || headers === undefined) return undefined
  if (isObject(headers) && (JOB_HEADER in headers || isPlain(headers))) return headers
  throw unreadable()
}

/**
 * @param {Table} outer
 * @param {number} depth
 * @returns {boolean}
 */
function hidesLease (outer, depth) {
  return depth > 0 && !ArrayBuffer.isView(outer) &&
    Object.values(outer).some((inner) => isObject(inner) && (JOB_HEADER in inner || hidesLease(inner, depth - 1)))
}

/**
 * @param {unknown} value
 * @returns {value is Table}
 */
function isObject (value) {
  return typeof value === 'object' && value !== null
}

/**
 * Reports whether a value is a plain object. It checks the length of the prototype chain instead of
 * comparing with Object.prototype, because a test runner may use a different Object.prototype.
 * @param {Table} value
 */
function isPlain (value) {
  const prototype = Object.getPrototypeOf(value)
  return prototype === null || Object.getPrototypeOf(prototype) === null
}

/** @param {unknown} value */
function textOf (value) {
  if (value === null || value === undefined) return undefined
  if (ArrayBuffer.isView(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString()
  if (typeof value === 'string') return value
  throw new TypeError(`fencerider.run expects the header ${JOB_HEADER} to be a string or a Buffer`)
}

/**
 * Returns the number if it is a valid fencing token, and undefined otherwise. Numbers outside the
 * safe integer range are invalid, because JavaScript may have rounded them.
 * @param {number | undefined} number
 */
function tokenOf (number) {
  return Number.isSafeInteger(number) && Number(number) > 0 ? number : undefined
}

function unreadable () {
  return new TypeError('fencerider.run expects a RabbitMQ message (including its properties), the headers of a message, or a lease ID')
}

module.exports = { read, tokenOf, JOB_HEADER, TOKEN_HEADER }
