#!lua flags=allow-oom
-- Removes finished commits from the commit log, on behalf of the writer that began them. The writer
-- sends each entry's exact text as a receipt, so the script can compare entries instead of
-- validating them. If anything differs or a settler is active, the script changes nothing, and the
-- client falls back to end.lua.
--
-- Outcome records are retained for keep_ms, up to a limit of keep_entries records. "bytes" and
-- "count" are the total size and number of the entries. "kept" is the number of outcomes to record.
local keep_ms, keep_entries,
  bytes, count,
  kept = unpack(ARGV, 6, 10)
count, kept = tonumber(count), tonumber(kept)
-- The remaining arguments are the commit IDs, then the entry texts, then the positions, each in log
-- order. After them come three arguments per outcome to record: the commit ID, and the parts of the
-- outcome record before and after its timestamp.
local ids, entry, position, ending = 11, 10 + count, 10 + 2 * count, 11 + 3 * count

local fence, refusal = for_receipts()
if refusal then return refusal end
local differs = { 'differs', text(NOW) }

local metas = redis.call('HMGET', lock('logm'), unpack(ARGV, ids, entry))
for i = 1, count do
  if metas[i] ~= ARGV[entry + i] then return differs end
end
-- Check that each entry is at the position that the writer expects. The range may also contain
-- other entries, which are skipped.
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
