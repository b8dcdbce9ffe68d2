#!lua flags=no-writes
-- Lists locks of this shard whose oldest entry may be settled by anybody, from a
-- place in the list on.
local count,
  score, digest, -- of the last lock seen; the score is -inf for none
  ahead = unpack(ARGV, 4) -- how many ms ahead a lock may be listed
count = tonumber(count)
local no = closed()
if no then return no end
local list = PREFIX .. 'unsettled'
if not is(list, 'zset') then return { 'corrupt', text(NOW), 'unsettled: wrong type' } end

-- behind compares as a sorted set orders members of one score. Lua's own operator
-- goes by the locale of the server.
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
-- What lies further ahead than that was listed before the clock was set back. Whoever
-- claims it puts that right.
local far = NOW + tonumber(ahead)
take((tonumber(score) or 0) > far and score or '(' .. text(far), '+inf')
return out
