-- The fast path of release.lua: releases a job's lease whose log is empty, or whose
-- only entry ends with this call.
local request_digest, request, lease_id, principal, own_instance, token, _, acquisition, brief_ms, _, _, _, endings, registry_mode,
  registered, replicas, lease_receipt, by_owner, by_target, by_program, ended, receipt = unpack(ARGV, 7, 28)
assert(acquisition ~= '' and endings == (ended and '1' or '0') and registry_mode == 'reserving_registry')

include 'start'
local idem, granted, evidence = PREFIX .. 'idem:' .. request, PREFIX .. 'idem:' .. acquisition, PREFIX .. 'lid:' .. lease_id
local hist = PREFIX .. 'hist:' .. DIGEST
local found = call('EXISTS', idem, evidence, PREFIX .. 'rnw:' .. lease_id, hist)
assert(found == 0 or found == 1 and call('EXISTS', hist) == 1)
include 'log'
include 'marker'
include 'server'
include 'fence'
include 'lease'
for _, key in ipairs({ by_owner, by_target, by_program }) do call('ZCARD', key) end -- fails for another type
local brief = PREFIX .. 'brief:' .. DIGEST
assert(exempt and instance == own_instance and call('HGET', granted, 'lease_id') == lease_id
  and (call('LLEN', brief) == 0 or call('PEXPIRETIME', brief) >= 0) and (found == 0 or last_in_hist(identity, counter).state ~= 'expired'))
if ended then call('ZREM', unsettled_key, DIGEST) else call('ZCARD', unsettled_key) end

writing = true
call('DEL', lease_key, logq, logm)
if ended then
  call('HDEL', loge, ended)
  call('HSET', fence_key, 'log_bytes', format('%d', math.max(0, log_bytes - ended_bytes)))
end
local row = token .. ' ' .. acquired_at .. ' ' .. renewed_at .. ' ' .. expires_at .. ' ' .. now .. ' ' .. ttl .. ' ' .. life
  .. ' ' .. lease_id .. ' ' .. principal .. ' ' .. client .. ' ' .. credential .. ' ' .. instance .. ' ' .. execution
  .. ' ' .. job .. ' ' .. trace .. ' ' .. request_id .. ' ' .. metadata
call('HSET', evidence, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'row', row)
if call('LPUSH', brief, row) > MAX_HISTORY.brief then call('LTRIM', brief, 0, MAX_HISTORY.brief - 1) end
call('PEXPIRE', brief, HISTORY_MS)
call('ZREM', by_owner, DIGEST)
call('ZREM', by_target, DIGEST)
call('ZREM', by_program, DIGEST)
call('HSET', idem, 'op', 'release', 'digest', request_digest, 'lease_id', lease_id)
local leaves_at = format('%d', NOW + brief_ms)
call('PEXPIREAT', granted, leaves_at)
call('PEXPIREAT', evidence, leaves_at)
call('PEXPIREAT', idem, leaves_at)
redis.pcall('PUBLISH', match(PREFIX, '^({.*):s%d+}:$') .. '}:notices', '1 released ' .. LOCK_KEY .. ' ' .. lease_id .. ' ' .. token)
return { 'lease_released', now, 'first', string.sub(lease_receipt, 1, -1 - #'active') .. 'released' }
