-- The fast path of receipts.lua. It removes the commit log's only entry, provided that the outcome
-- doesn't need to be stored.
local bytes, count, kept, ended, receipt, position = unpack(ARGV, 8, 13)
assert(count == '1' and kept == '0')
local lease_id = nil

include 'start'
include 'log'
include 'marker'
include 'fence'
assert(position == ended_seq and find(identity, CANONICAL))
call('ZREM', unsettled_key, DIGEST)

writing = true
call('DEL', logq, logm)
call('HDEL', loge, ended)
call('HSET', fence_key, 'log_bytes', format('%d', math.max(0, log_bytes - bytes)))
return { 'ended', now }
