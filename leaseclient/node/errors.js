// Describes the error of a run for the sidecar. The libraries for Go and Python follow the same rules.
'use strict'

const MAX_BYTES = 200 // of the type and the message together
const MAX_TYPE_BYTES = 100
const ELLIPSIS = '...'

/**
 * Returns the type and the first line of whatever was thrown. A getter that throws leaves the rest empty.
 * @param {unknown} error
 */
function describe (error) {
  const described = { type: '', message: '' }
  try {
    described.type = firstLine(typeOf(error), MAX_TYPE_BYTES)
    const budget = MAX_BYTES - Buffer.byteLength(`${described.type}: `)
    described.message = firstLine(messageOf(error), budget)
  } catch {}
  return described
}

/**
 * A subclass of Error inherits the name "Error", so its class says more.
 * @param {unknown} error
 */
function typeOf (error) {
  if (typeof error !== 'object' || error === null) return typeof error
  const name = 'name' in error ? error.name : undefined
  if (typeof name === 'string' && name !== 'Error') return name
  return error.constructor?.name || 'Error'
}

/** @param {unknown} error */
function messageOf (error) {
  if (typeof error !== 'object' || error === null) return String(error)
  // A failed connection to a name with several addresses has its message only in these errors.
  if (error instanceof AggregateError && !error.message) return String(error.errors[0]?.message ?? '')
  return 'message' in error ? String(error.message) : ''
}

/**
 * Returns the first line that has text, without control characters, in at most limit bytes.
 * @param {string} text
 * @param {number} limit
 */
function firstLine (text, limit) {
  const [line] = text.trimStart().slice(0, limit + 1).split('\n')
  const bytes = Buffer.from(line.replace(/\p{Cc}/gu, ' '))
  if (bytes.length <= limit) return bytes.toString().trim()
  // The cut can split a character, whose rest is read as a replacement character.
  return bytes.subarray(0, limit - ELLIPSIS.length).toString().replace(/\uFFFD+$/, '') + ELLIPSIS
}

module.exports = { describe }
