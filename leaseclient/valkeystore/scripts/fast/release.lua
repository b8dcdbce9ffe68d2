-- The fast path of release.lua. It releases a per-job lease if the commit log is empty, or if this
-- call also carries the outcome of the log's only entry. It releases a local lease if the log is
-- empty and the lease was never renewed.
local request_digest, request, lease_id, principal, own_instance, token, retry_window, acquisition, brief_ms, if_idle, _, _, endings,
  registry_mode, registered, replicas, lease_receipt, by_owner, by_target, by_program, ended, receipt = unpack(ARGV, 7, 28)
local for_job = acquisition ~= ''
assert((for_job or not ended and if_idle == '') and endings == (ended and '1' or '0'))

include 'start'
local idem, granted, evidence = PREFIX .. 'idem:' .. request, PREFIX .. 'idem:' .. acquisition, PREFIX .. 'lid:' .. lease_id
local hist = PREFIX .. 'hist:' .. DIGEST
-- A per-job lease must have no record under its lease ID yet. A local lease does have one, so
-- "idem" is checked twice instead.
local no_evidence = for_job and evidence or idem
local found = call('EXISTS', idem, no_evidence, PREFIX .. 'rnw:' .. lease_id, hist)
assert(found == 0 or found == 1 and call('EXISTS', hist) == 1)
include 'log'
include 'marker'
include 'server'
include 'fence'
-- Make the registration check in the next step pass for a local lease, whose release doesn't
-- require the lease to be registered.
if not for_job then registered = history end
include 'lease'
-- ZCARD raises an error if an index isn't a sorted set, so it serves as a type check.
for _, key in ipairs({ by_owner, by_target, by_program }) do call('ZCARD', key) end
local brief, shared = PREFIX .. 'brief:' .. DIGEST, PREFIX .. 'shared:' .. DIGEST
assert(instance == own_instance and (call('LLEN', brief) == 0 or call('PEXPIRETIME', brief) >= 0))
if for_job then
  assert(exempt and call('HGET', granted, 'lease_id') == lease_id and (found == 0 or last_in_hist(identity, counter).state ~= 'expired'))
else
  local version, local_lease, since = unpack(call('HMGET', shared, 'v', 'local', 'since'))
  assert(proved == 'watched' and version == '1' and local_lease == lease_id and since == history)
  assert(table.concat(call('HMGET', evidence, unpack(FIELDS)), '\0') == lease_receipt and call('HLEN', evidence) == #FIELDS
    and call('PEXPIRETIME', evidence) >= 0)
  assert(found == 0 or call('LLEN', hist) > 0 and call('PEXPIRETIME', hist) >= 0)
end
if ended then call('ZREM', unsettled_key, DIGEST) else call('ZCARD', unsettled_key) end

writing = true
call('DEL', lease_key, logq, logm)
if ended then
  call('HDEL', loge, ended)
  call('HSET', fence_key, 'log_bytes', format('%d', math.max(0, log_bytes - ended_bytes)))
end
local leaves_at = format('%d', NOW + (for_job and brief_ms or life + retry_window))
local row = token .. ' ' .. acquired_at .. ' ' .. renewed_at .. ' ' .. expires_at .. ' ' .. now .. ' ' .. ttl .. ' ' .. life
  .. ' ' .. lease_id .. ' ' .. principal .. ' ' .. client .. ' ' .. credential .. ' ' .. instance .. ' ' .. execution
  .. ' ' .. job .. ' ' .. trace .. ' ' .. request_id .. ' ' .. metadata
local list, most, entry = brief, MAX_HISTORY.brief, row
if for_job then
  call('HSET', evidence, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'row', row)
  call('PEXPIREAT', granted, leaves_at)
  call('PEXPIREAT', evidence, leaves_at)
else
  local object = { ended_by = principal }
  object.ended_at = now
  for i = 1, #FIELDS do object[FIELDS[i]] = record[i] end
  object.state = 'released'
  list, most, entry = hist, MAX_HISTORY.hist, cjson.encode(object)
  shorten_evidence(evidence, row, life + retry_window)
  keep(shared, expires + CLOCK_MARGIN_MS - NOW)
  call('HDEL', shared, 'local', 'since')
  call('HSET', fence_key, 'proved', history)
end
if call('LPUSH', list, entry) > most then call('LTRIM', list, 0, most - 1) end
call('PEXPIRE', list, HISTORY_MS)
call('ZREM', by_owner, DIGEST)
call('ZREM', by_target, DIGEST)
call('ZREM', by_program, DIGEST)
call('HSET', idem, 'op', 'release', 'digest', request_digest, 'lease_id', lease_id)
call('PEXPIREAT', idem, leaves_at)
local uncontested = for_job and tell_waiters()
if not uncontested then
  redis.pcall('PUBLISH', channel('notices'), '1 released ' .. LOCK_KEY .. ' ' .. lease_id .. ' ' .. token)
end
local outcome = uncontested and 'uncontested' or for_job and 'first' or 'local'
return { 'lease_released', now, outcome, string.sub(lease_receipt, 1, -1 - #'active') .. 'released' }
