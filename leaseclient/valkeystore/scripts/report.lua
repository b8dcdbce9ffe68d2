#!lua flags=allow-oom
-- Replaces the status report of a process. The script runs even when the server is out of memory,
-- because that is when operators need the reports.
local about, activity, keep_ms, most = unpack(ARGV, 6, 9)
local refusal = open_marker()
if refusal then return refusal end
local all, kept = PREFIX .. 'processes', 30 * DAY_MS
if not is(all, 'zset') then return { 'unavailable', text(NOW), 'processes: wrong type' } end

local ends = NOW
redis.call('DEL', lock('about'), lock('activity'))
redis.call('HSET', lock('about'), 'at', text(NOW), 'text', about)
keep(lock('about'), kept)
if activity ~= '' then
  ends = NOW + tonumber(keep_ms)
  redis.call('HSET', lock('activity'), 'text', activity)
  keep(lock('activity'), keep_ms)
end
redis.call('ZADD', all, text(ends), DIGEST)
keep(all, kept)

local over = redis.call('ZCARD', all) - tonumber(most)
if over > 0 then
  for _, name in ipairs(redis.call('ZRANGEBYSCORE', all, '-inf', text(NOW), 'LIMIT', 0, math.min(over, 100))) do
    redis.call('ZREM', all, name)
    redis.call('DEL', PREFIX .. 'about:' .. name)
  end
end
return { 'written', text(NOW) }
