#!lua flags=allow-oom
-- Takes entries out of the log for the writer that has made them. It brings back each entry
-- word for word, so that the entries are compared and need not be judged one by one. Where
-- anything differs, or a settler is at work, nothing is done, and end.lua finds out what it is.
local keep_ms, keep_entries, -- for how long endings are kept, and how many
  bytes, count, -- what the entries have together, and how many they are
  kept = unpack(ARGV, 6, 10) -- how many endings are kept
count, kept = tonumber(count), tonumber(kept)
-- Behind them come ids, entries and positions, in the order of the positions, and for each
-- ending that is kept its id and what it has before and behind the time.
local ids, entry, position, ending = 11, 10 + count, 10 + 2 * count, 11 + 3 * count

local fence, no = for_receipts()
if no then return no end
local differs = { 'differs', text(NOW) }

local metas = redis.call('HMGET', lock('logm'), unpack(ARGV, ids, entry))
for i = 1, count do
  if metas[i] ~= ARGV[entry + i] then return differs end
end
-- Others may stand between them.
local order = redis.call('ZRANGEBYSCORE', lock('logq'), ARGV[position + 1], ARGV[position + count], 'WITHSCORES', 'LIMIT', 0, 4 * count)
local found = 0
for i = 1, #order, 2 do
  if order[i] == ARGV[ids + found] then
    found = found + 1
    if order[i + 1] ~= ARGV[position + found] then return differs end
  end
end
if found ~= count then return differs end

redis.call('ZREM', lock('logq'), unpack(ARGV, ids, entry))
redis.call('HDEL', lock('logm'), unpack(ARGV, ids, entry))
redis.call('HDEL', lock('loge'), unpack(ARGV, ids, entry))
redis.call('HSET', lock('fence'), 'log_bytes', text(math.max(0, fence.log_bytes - tonumber(bytes))))
if kept > 0 then
  local endings = {}
  for i = 1, kept do
    local at = ending + 3 * (i - 1)
    endings[2 * i - 1], endings[2 * i] = ARGV[at], ARGV[at + 1] .. text(NOW) .. ARGV[at + 2]
  end
  keep_endings(endings, keep_ms, keep_entries)
end
list_unsettled()
return { 'ended', text(NOW) }
