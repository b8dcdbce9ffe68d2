#!lua flags=allow-oom
-- Adds a batch to the journal of failed runs. The argument is the batch as JSON; package
-- leaseclient/journalstore has its fields, and the stored format. While the server's memory is
-- short, the script adds no entry of a run, but it still counts and trims.
local _, refusal = load_marker()
if refusal then return refusal end

local batch = cjson.decode(ARGV[1])
local base = PREFIX .. 'journal:'

-- MEMORY_SHARE is the part of maxmemory above which no entry is added. The rest is for the jobs.
local MEMORY_SHARE = 0.7
-- An entry takes at most twice its row's length, and ENTRY_OVERHEAD bytes.
local ENTRY_OVERHEAD = 300
-- MAX_TRIMMED bounds the entries that one call removes from a list.
local MAX_TRIMMED = 500
local SUMS_KEEP_MS = 25 * 3600 * 1000
local WRITER_KEEP_MS = 3600 * 1000

-- A batch that has failed or whose reply was lost comes again, and counts once.
local mark = base .. 'writer:' .. batch.writer
local previous = redis.call('HMGET', mark, 'batch', 'refused')
if batch.serial <= tonumber(previous[1] or 0) then return { 'written', text(NOW), previous[2] } end

-- free_bytes returns how many bytes the journal may still take.
local function free_bytes()
  local info = redis.call('INFO', 'memory')
  local limit = tonumber(string.match(info, '\nmaxmemory:(%d+)') or 0)
  if limit == 0 then return MAX_NUMBER end
  local used = tonumber(string.match(info, 'used_memory:(%d+)') or 0)
  return MEMORY_SHARE * limit - used
end

local room = free_bytes()
redis.call('HSET', mark, 'batch', text(batch.serial), 'refused', '0')
keep(mark, WRITER_KEEP_MS)

local function add_count(count)
  local key = base .. count.key
  local earlier = redis.call('HGET', key, count.field) or 0
  redis.call('HSET', key, count.field, text(earlier + count.endings))
  keep(key, 2 * DAY_MS)
end

-- takes_room reserves the memory for a new text, and reports whether there was enough.
local function takes_room(new_text)
  room = room - 2 * #new_text - ENTRY_OVERHEAD
  return room >= 0
end

local function add_sum(sum)
  local key = base .. sum.key
  local runs, total_ms = string.match(redis.call('HGET', key, sum.field) or '', '^(%d+) (%d+)$')
  if not runs and (redis.call('HLEN', key) >= batch.max_sums or not takes_room(sum.field)) then return end
  redis.call('HSET', key, sum.field, text((runs or 0) + sum.runs) .. ' ' .. text((total_ms or 0) + sum.total_ms))
  keep(key, SUMS_KEEP_MS)
end

-- stored_entry returns the stored entry with the list and the name of a new one, or nil.
local function stored_entry(new)
  local stored = redis.call('HGET', base .. new.list, new.name) or ''
  local times, first, last, tokens, row = string.match(stored, '^(%d+) (%d+) (%d+) (%S*) (.*)$')
  if not times then return nil end
  return { times = tonumber(times), first = tonumber(first), last = tonumber(last), tokens = tokens, row = row }
end

-- merged returns one entry for the endings of two. It has the latest row, and the latest tokens.
local function merged(old, new)
  if old.last > new.last then return merged(new, old) end
  return {
    times = old.times + new.times,
    first = math.min(old.first, new.first),
    last = new.last,
    tokens = string.match(new.tokens .. old.tokens, '^' .. string.rep('%d*,?', batch.max_tokens)),
    row = new.row,
  }
end

-- add_entry adds endings to the entry of their job, and reports whether there was room.
local function add_entry(new)
  local entry = new
  local old = stored_entry(new)
  if old then
    entry = merged(old, new)
  elseif new.times == 0 then
    return true -- the entry that it would amend is gone, or has had no room
  elseif new.list ~= 'gaps' and not takes_room(new.row) then
    return false
  end
  local key = base .. new.list
  local parts = { text(entry.times), text(entry.first), text(entry.last), entry.tokens, entry.row }
  -- The order comes first, since no trim finds an entry that is not in it.
  redis.call('ZADD', key .. ':order', text(entry.last), new.name)
  redis.call('HSET', key, new.name, table.concat(parts, ' '))
  keep(key, batch.keep_ms)
  keep(key .. ':order', batch.keep_ms)
  return true
end

local function add_gap(endings)
  add_entry({
    list = 'gaps',
    name = batch.owner_name,
    times = endings,
    first = NOW,
    last = NOW,
    tokens = '',
    row = batch.owner,
  })
end

-- trim removes the entries of a list that are too old or too many.
local function trim(list)
  local order = base .. list .. ':order'
  local old = redis.call('ZRANGEBYSCORE', order, '-inf', text(NOW - batch.keep_ms), 'LIMIT', 0, MAX_TRIMMED)
  local over = math.min(MAX_TRIMMED, redis.call('ZCARD', order) - batch.max_entries)
  if over > #old then old = redis.call('ZRANGE', order, 0, over - 1) end
  if #old > 0 then
    redis.call('ZREM', order, unpack(old))
    redis.call('HDEL', base .. list, unpack(old))
  end
end

-- An error does not undo the writes before it, and the batch is marked as written. So an entry that
-- fails, as at a key of the wrong type, counts as refused, and the script goes on.
for _, count in ipairs(batch.counts or {}) do pcall(add_count, count) end

local refused = 0
local lists = { gaps = true }
for _, entry in ipairs(batch.entries or {}) do
  local succeeded, added = pcall(add_entry, entry)
  if not (succeeded and added) then refused = refused + entry.times end
  lists[entry.list] = true
end
if refused + batch.dropped > 0 then pcall(add_gap, refused + batch.dropped) end
redis.call('HSET', mark, 'refused', text(refused))

for _, sum in ipairs(batch.sums or {}) do pcall(add_sum, sum) end
for list in pairs(lists) do pcall(trim, list) end
return { 'written', text(NOW), text(refused) }
