// The rule for a refused job: requeue it if the refusal's code asks for a retry, and reject it otherwise.
'use strict'

const TEMPORARY = [
  'deadline_exceeded', 'lease_backend_unavailable', 'lease_conflict',
  'lease_outcome_unknown', 'lease_rate_limited', 'upstream_unavailable'
]

/** Tells whether the sidecar has refused a message for good. @param {import('amqplib').Message} returned @returns {boolean} */
function isFinal (returned) {
  const reason = String(Reflect.get(returned.fields, 'replyText'))
  return !TEMPORARY.some((code) => reason.startsWith(`ACCESS_REFUSED - ${code}`))
}

/**
 * Makes a refused job a dead letter. If a second run can succeed, the sidecar runs the job again instead.
 * A dead-letter exchange for retries would bring the job back for ever, so five rejections are the limit.
 * @param {import('amqplib').Channel} channel @param {import('amqplib').Message} job @returns {void}
 */
function reject (channel, job) {
  const spent = job.properties.headers?.['x-death']?.some((death) => death.reason === 'rejected' && death.count >= 5)
  if (spent) channel.ack(job)
  else channel.reject(job, false)
}

module.exports = { isFinal, reject }
