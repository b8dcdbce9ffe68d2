#!lua flags=allow-oom
-- Adds a batch to the journal of failed runs; package proxy/journal has the format. While the server's
-- memory is short, the script adds no row of a run, but it still counts and trims.
local writer, batch, most, keep_ms, owner, owner_name, dropped, counts = unpack(ARGV, 1, 8)
local _, refusal = load_marker()
if refusal then return refusal end
local base = PREFIX .. 'journal:'

-- A batch that has failed or whose reply was lost comes again, and counts once.
local mark = base .. 'writer:' .. writer
local last = redis.call('HMGET', mark, 'batch', 'refused')
if tonumber(batch) <= tonumber(last[1] or 0) then return { 'written', text(NOW), last[2] } end
redis.call('HSET', mark, 'batch', batch, 'refused', '0')
keep(mark, 3600 * 1000)

local info = redis.call('INFO', 'memory')
local limit = tonumber(string.match(info, '\nmaxmemory:(%d+)') or 0)
local room = limit > 0 and 0.7 * limit - tonumber(string.match(info, 'used_memory:(%d+)') or 0) or MAX_NUMBER

for hour, outcome, n in string.gmatch(counts, '(%d+) (%S+) (%d+)') do
  local day, field = base .. 'day:' .. text(math.floor(hour / 24)), hour .. ' ' .. outcome .. ' ' .. owner
  redis.call('HSET', day, field, text(n + (redis.call('HGET', day, field) or 0)))
  keep(day, 2 * DAY_MS)
end

-- put adds endings to the row of their job, and reports whether there was room. A row has the text of the
-- latest ending, and the latest ten tokens.
local function put(list, name, times, first, at, tokens, row)
  local stored = redis.call('HGET', base .. list, name) or ''
  local had, began, ended, earlier, old = string.match(stored, '^(%d+) (%d+) (%d+) (%S*) (.*)$')
  if had then
    times, first = times + had, math.min(first, tonumber(began))
    if tonumber(ended) > at then at, row, tokens, earlier = tonumber(ended), old, earlier, tokens end
    tokens = string.match(tokens .. earlier, '^' .. string.rep('%d*,?', 10))
  elseif list ~= 'gaps' then
    room = room - 2 * #row - 300
    if room < 0 then return false end
  end
  redis.call('HSET', base .. list, name, table.concat({ text(times), text(first), text(at), tokens, row }, ' '))
  redis.call('ZADD', base .. list .. ':order', text(at), name)
  keep(base .. list, keep_ms)
  keep(base .. list .. ':order', keep_ms)
  return true
end

local refused, lists = 0, { gaps = true }
for i = 9, #ARGV, 7 do
  local list, name, times, first, at, tokens, row = unpack(ARGV, i, i + 6)
  if not put(list, name, tonumber(times), tonumber(first), tonumber(at), tokens, row) then refused = refused + times end
  lists[list] = true
end
if refused + dropped > 0 then put('gaps', owner_name, refused + dropped, NOW, NOW, '', owner) end

for list in pairs(lists) do
  local order = base .. list .. ':order'
  local old = redis.call('ZRANGEBYSCORE', order, '-inf', text(NOW - keep_ms), 'LIMIT', 0, 500)
  local over = math.min(500, redis.call('ZCARD', order) - most)
  if over > #old then old = redis.call('ZRANGE', order, 0, over - 1) end
  if #old > 0 then
    redis.call('ZREM', order, unpack(old))
    redis.call('HDEL', base .. list, unpack(old))
  end
end

redis.call('HSET', mark, 'refused', text(refused))
return { 'written', text(NOW), text(refused) }
