// Formats a failed attempt's error for the sidecar, using the same rules as the Go and Python
// libraries.
'use strict'

// The size limit for an error's type and message combined.
const MAX_BYTES = 200
const MAX_TYPE_BYTES = 100
const ELLIPSIS = '...'

/**
 * Returns the type of a thrown value and the first line of its message. If a getter on the value
 * throws, the fields that haven't been read yet are left empty.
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
 * Returns the type name of a thrown value. If its name is just "Error", which subclasses inherit by
 * default, the class name is used instead.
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
  // When connecting to a host with several addresses fails, Node throws an AggregateError with an
  // empty message. Use the message of its first inner error.
  if (error instanceof AggregateError && !error.message) return String(error.errors[0]?.message ?? '')
  return 'message' in error ? String(error.message) : ''
}

/**
 * Returns the first non-blank line of text, with control characters replaced by spaces, truncated
 * to limit bytes.
 * @param {string} text
 * @param {number} limit
 */
function firstLine (text, limit) {
  const [line] = text.trimStart().slice(0, limit + 1).split('\n')
  const bytes = Buffer.from(line.replace(/\p{Cc}/gu, ' '))
  if (bytes.length <= limit) return bytes.toString().trim()
  // Truncation can split a multi-byte character, which then decodes as U+FFFD. Remove that remnant.
  return bytes.subarray(0, limit - ELLIPSIS.length).toString().replace(/\uFFFD+$/, '') + ELLIPSIS
}

module.exports = { describe }
