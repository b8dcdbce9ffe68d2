-- The fast path of begin.lua. It accepts one new entry if the commit log is empty, or if this call
-- also carries the outcome of the log's only entry.
local lease_id, principal, token, bound, max_entries, max_bytes, _, _, count, registry_mode, registered, replicas, quiet, writer, _,
  size, after, width, _, _, endings, lease_receipt, id, effect, entry_text, ended, receipt = unpack(ARGV, 7, 33)
assert(count == '1' and endings == (ended and '1' or '0') and after == '')

include 'start'
include 'log'
include 'marker'
include 'server'
include 'fence'
include 'lease'
local bytes = log_bytes + size
assert(changed_at + quiet <= NOW and bytes <= max_bytes + 0 and seq - (ended_seq or seq) + width < max_entries + 0)
if ended then
  -- Assert that the finished entry was created by this writer, under this lease, and after the last
  -- restart or failover. Any other entry would have to be settled first; see others_left.
  local accepted = ended_accepted + 0
  assert(ended ~= id and ended_token == token and changed_at <= accepted and accepted <= NOW
    and string.sub(ended_attempt, 1, #writer + 1) == writer .. ':')
  bytes = math.max(0, bytes - ended_bytes)
end
local position, not_after = format('%d', seq + 1), format('%d', NOW + bound)
call('ZADD', unsettled_key, not_after, DIGEST)

writing = true
call('ZADD', logq, position, id)
call('HSET', logm, id, '1 ' .. position .. ' ' .. token .. ' ' .. now .. ' ' .. not_after .. ' ' .. expires_at .. ' ' .. entry_text)
if effect ~= '' then call('HSET', loge, id, effect) end
if ended then
  call('ZREM', logq, ended)
  call('HDEL', logm, ended)
  call('HDEL', loge, ended)
end
local last, all_bytes = width == '1' and position or format('%d', seq + width), format('%d', bytes)
if hwm == counter then
  call('HSET', fence_key, 'seq', last, 'log_bytes', all_bytes)
else
  call('HSET', fence_key, 'seq', last, 'log_bytes', all_bytes, 'hwm', token, 'hwm_lease', lease_id)
end
return { 'begun', now, position, not_after, expires_at, endings }
