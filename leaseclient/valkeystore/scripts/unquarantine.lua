#!lua flags=allow-oom
-- Removes commits from a lock's quarantine. The arguments are the number of commit IDs, followed by
-- the IDs.
local count, ids = unpack(ARGV, 6, 6), 6
local refusal = open_marker()
if refusal then return refusal end
local list = PREFIX .. 'aside'
if not is(lock('qtn'), 'hash') or not is(lock('qte'), 'hash') or not is(list, 'zset') then return corrupt('log: wrong type') end
local taken = 0
for i = 1, tonumber(count) do
  taken = taken + redis.call('HDEL', lock('qtn'), ARGV[ids + i])
  redis.call('HDEL', lock('qte'), ARGV[ids + i])
end
if redis.call('HLEN', lock('qtn')) == 0 then redis.call('ZREM', list, DIGEST) end
return { 'taken', text(NOW), text(taken) }
