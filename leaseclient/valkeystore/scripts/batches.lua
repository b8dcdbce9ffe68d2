#!lua flags=allow-oom
-- Records the outcomes of batched commits, on behalf of the writer that began them. If a settler is
-- active or a batch is missing, the script changes nothing, and the client falls back to end.lua.
--
-- The arguments are:
--   * keep_ms, keep_entries: how long outcome records are retained, and how many of them.
--   * count: the number of batches.
--   * kept: the number of commits that need their own outcome record.
--   * For each batch, its ID and its outcome marks.
--   * For each outcome record, the batch's index in this call, the commit's index in the batch, the
--     commit ID and the outcome.
local keep_ms, keep_entries,
  count, kept = unpack(ARGV, 6, 9)
count, kept = tonumber(count), tonumber(kept)

local fence, refusal, head = for_receipts()
if refusal then return refusal end

local entries, free, corruption = end_batches(head, 10, count, keep_ms, keep_entries)
if corruption then return corrupt(corruption) end
if not entries then return { 'differs', text(NOW) } end
if free > 0 then redis.call('HSET', lock('fence'), 'log_bytes', text(math.max(0, fence.log_bytes - free))) end
local endings = {}
for i = 1, kept do
  local batch, place, id, outcome = unpack(ARGV, 6 + 2 * count + 4 * i, 9 + 2 * count + 4 * i)
  endings[2 * i - 1] = id
  endings[2 * i] = outcome .. ' ' .. times_at(entries[tonumber(batch)], tonumber(place)) .. ' ' .. text(NOW) .. ' ' .. NO_DIGEST
end
if kept > 0 then keep_endings(endings, keep_ms, keep_entries) end
list_unsettled()
return { 'ended', text(NOW) }
