// Ends a job whose write the sidecar has refused.
'use strict'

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

module.exports = { reject }
