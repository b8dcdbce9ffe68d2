// Decides what to do with a job whose write was refused: requeue it if the error code is retryable, and reject it otherwise.
'use strict'

const TEMPORARY = [
  'deadline_exceeded', 'lease_backend_unavailable', 'lease_conflict',
  'lease_outcome_unknown', 'lease_rate_limited', 'upstream_unavailable'
]

/** Reports whether the sidecar refused a returned message permanently. @param {import('amqplib').Message} returned @returns {boolean} */
function isFinal (returned) {
  const reason = String(Reflect.get(returned.fields, 'replyText'))
  return !TEMPORARY.some((code) => reason.startsWith(`ACCESS_REFUSED - ${code}`))
}

/**
 * Rejects a job so that it is dead-lettered. If a retry could succeed, the sidecar retries the job instead. After five
 * rejections the job is acknowledged, because a dead-letter exchange that routes it back for retries would loop forever.
 * @param {import('amqplib').Channel} channel @param {import('amqplib').Message} job @returns {void}
 */
function reject (channel, job) {
  const spent = job.properties.headers?.['x-death']?.some((death) => death.reason === 'rejected' && death.count >= 5)
  if (spent) channel.ack(job)
  else channel.reject(job, false)
}

module.exports = { isFinal, reject }
