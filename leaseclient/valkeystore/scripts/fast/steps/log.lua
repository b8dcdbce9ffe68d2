-- Asserts that the commit log has no recorded outcomes, quarantined commits or claim. The log's
-- only entry must be the commit "ended", or the log must be empty if "ended" is nil. The including
-- script sets "ended" and that commit's "receipt". The receipt is the entry's text as the store
-- wrote it, so an entry that equals the receipt needs no further validation.
local ended_seq, ended_token, ended_accepted, ended_bytes, ended_attempt
if ended then
  local order = call('ZRANGE', logq, '0', '1', 'WITHSCORES')
  assert(#order == 2 and order[1] == ended)
  ended_seq, ended_token, ended_accepted, ended_bytes, ended_attempt = match(receipt, '^1 (%d+) (%d+) (%d+) %d+ %d+ (%d+) (%S+)')
  local entries = call('HGETALL', logm)
  assert(order[2] == ended_seq and #entries == 2 and entries[1] == ended and entries[2] == receipt and call('HLEN', loge) <= 1
    and call('PEXPIRETIME', logq) == -1 and call('PEXPIRETIME', logm) == -1 and call('PEXPIRETIME', loge) < 0)
end
local done, doneq, qtn, qte, claim = PREFIX .. 'done:' .. DIGEST, PREFIX .. 'doneq:' .. DIGEST, PREFIX .. 'qtn:' .. DIGEST,
  PREFIX .. 'qte:' .. DIGEST, PREFIX .. 'claim:' .. DIGEST
assert(ended and call('EXISTS', done, doneq, qtn, qte, claim, PREFIX .. 'tried:' .. DIGEST) == 0
  or not ended and call('EXISTS', logq, logm, loge, done, doneq, qtn, qte, claim) == 0)
