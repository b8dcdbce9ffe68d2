#!lua flags=allow-oom
-- Adds a batch of records to the failure journal. The argument is the batch as JSON; package
-- leaseclient/journalstore defines its fields and the stored format. When the server is low on
-- memory, the script adds no new entries for failed attempts, but it still updates the counts and
-- trims old entries.
local _, refusal = load_marker()
if refusal then return refusal end

local batch = cjson.decode(ARGV[1])
local base = PREFIX .. 'journal:'

-- MEMORY_SHARE is the fraction of maxmemory above which the journal stops adding entries. The
-- remaining memory is left for the leases and commits of running jobs.
local MEMORY_SHARE = 0.7
-- ENTRY_OVERHEAD is the fixed part of a journal entry's estimated size. An entry takes at most this
-- many bytes plus twice the length of its row.
local ENTRY_OVERHEAD = 300
-- MAX_TRIMMED limits how many entries one call removes from a journal list.
local MAX_TRIMMED = 500
local SUMS_KEEP_MS = 25 * 3600 * 1000
local WRITER_KEEP_MS = 3600 * 1000

-- The client resends a batch if the call failed or its reply was lost. Remember each writer's last
-- serial number, so that a batch is only applied once.
local mark = base .. 'writer:' .. batch.writer
local previous = redis.call('HMGET', mark, 'batch', 'refused')
if batch.serial <= tonumber(previous[1] or 0) then return { 'written', text(NOW), previous[2] } end

-- free_bytes returns how many more bytes of the server's memory the journal may use.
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

-- takes_room deducts the estimated size of new_text from the journal's memory budget, and reports
-- whether it fits.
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

-- stored_entry returns the stored journal entry that has the same list and name as the entry "new",
-- or nil if there is none.
local function stored_entry(new)
  local stored = redis.call('HGET', base .. new.list, new.name) or ''
  local times, first, last, tokens, row = string.match(stored, '^(%d+) (%d+) (%d+) (%S*) (.*)$')
  if not times then return nil end
  return { times = tonumber(times), first = tonumber(first), last = tonumber(last), tokens = tokens, row = row }
end

-- merged combines two journal entries for the same job. The result adds up their counts, and has
-- the row of the later entry and the most recent fencing tokens.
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

-- add_entry stores a journal entry, merging it into the job's existing entry if there is one. It
-- returns false if there wasn't enough memory for a new entry.
local function add_entry(new)
  local entry = new
  local old = stored_entry(new)
  if old then
    entry = merged(old, new)
  elseif new.times == 0 then
    -- An entry with a count of 0 only updates an existing entry, and that entry has been trimmed or
    -- was never stored.
    return true
  elseif new.list ~= 'gaps' and not takes_room(new.row) then
    return false
  end
  local key = base .. new.list
  local parts = { text(entry.times), text(entry.first), text(entry.last), entry.tokens, entry.row }
  -- Write the sorted set first. If the script failed between the two writes, trim would never find
  -- an entry that is only in the hash.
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

-- trim removes a journal list's entries that are past the retention period, and its oldest entries
-- if the list is over its size limit.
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

-- The batch is already marked as applied, and Valkey doesn't roll back writes after an error. Each
-- update therefore runs in pcall, so that one failure, such as a key of the wrong type, doesn't
-- stop the rest. An entry that fails is counted as refused.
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
