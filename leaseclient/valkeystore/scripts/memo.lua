#!lua flags=allow-oom
-- Reads, and optionally writes, a memo: a short text that all sidecars share. It returns the memo's
-- previous text, or '' if there was none.
--
-- If "given" isn't empty, the memo's TTL is reset to keep_ms. "given" also becomes the memo's text
-- if there was no text, or if the text equals "replaced". The script runs even when the server is
-- out of memory, because settlement depends on it.
local name, given, keep_ms, most, replaced = unpack(ARGV, 6, 10)
local refusal = open_marker()
if refusal then return refusal end
local memos, order = lock('memo'), lock('memoq')
if not is(memos, 'hash') or not is(order, 'zset') then return { 'unavailable', text(NOW), 'memo: wrong type' } end
local ends, stored = string.match(redis.call('HGET', memos, name) or '', '^(%d+) (.*)$')
if not ends or tonumber(ends) <= NOW then stored = nil end
if given ~= '' then
  ends = text(NOW + tonumber(keep_ms))
  redis.call('HSET', memos, name, ends .. ' ' .. (stored ~= replaced and stored or given))
  redis.call('ZADD', order, ends, name)
  local old = redis.call('ZRANGEBYSCORE', order, '-inf', text(NOW), 'LIMIT', 0, 100)
  if #old == 0 and redis.call('ZCARD', order) > tonumber(most) then old = redis.call('ZRANGE', order, 0, 0) end
  if #old > 0 then
    redis.call('ZREM', order, unpack(old))
    redis.call('HDEL', memos, unpack(old))
  end
  local last = redis.call('ZRANGE', order, -1, -1, 'WITHSCORES')[2]
  redis.call('PEXPIREAT', memos, last)
  redis.call('PEXPIREAT', order, last)
end
return { 'memo', text(NOW), stored or '' }
