#!lua flags=no-writes
-- Lists up to "count" locks in this shard whose oldest commit log entry is due for settlement.
--
-- "score" and "digest" identify the last lock of the previous page. For the first page, the score
-- is -inf. "ahead" is how many milliseconds in the future a lock's due time can validly be.
local count,
  score, digest,
  ahead = unpack(ARGV, 4)
count = tonumber(count)
local refusal = open_marker()
if refusal then return refusal end
local list = PREFIX .. 'unsettled'
if not is(list, 'zset') then return { 'corrupt', text(NOW), 'unsettled: wrong type' } end

-- behind reports whether the string a sorts after b in byte order, which sorted sets use. Lua's own
-- string comparison depends on the server's locale.
local function behind(a, b)
  for i = 1, math.min(#a, #b) do
    local x, y = string.byte(a, i), string.byte(b, i)
    if x ~= y then return x > y end
  end
  return #a > #b
end

local out = { 'listed', text(NOW) }
local function take(from, to)
  local start, more = 0, true
  while more and #out < 2 + 2 * count do
    local batch = redis.call('ZRANGEBYSCORE', list, from, to, 'WITHSCORES', 'LIMIT', start, count)
    for i = 1, #batch, 2 do
      if #out < 2 + 2 * count and (batch[i + 1] ~= score or behind(batch[i], digest)) then
        out[#out + 1] = batch[i]
        out[#out + 1] = batch[i + 1]
      end
    end
    start, more = start + count, #batch == 2 * count
  end
end
take(score, text(NOW))
-- A due time that is more than "ahead" milliseconds in the future was written before the clock was
-- set back. Return those locks too, because claiming a lock corrects its timestamps.
local far = NOW + tonumber(ahead)
take((tonumber(score) or 0) > far and score or '(' .. text(far), '+inf')
return out
