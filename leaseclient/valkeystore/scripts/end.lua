#!lua flags=allow-oom
-- Removes finished commits from the commit log and records their outcomes. An entry that a settler
-- may be sending is left in the log, because otherwise the next lease holder could write before the
-- settler's write arrives. The reply lists the commits that were left.
--
-- "claimer" is the name of the calling settler, or empty if the caller is the original writer.
-- Outcome records are retained for keep_ms, up to a limit of keep_entries records.
local claimer,
  keep_ms, keep_entries,
  count = unpack(ARGV, 6, 9)
-- ending returns the commit ID, outcome and attempt ID of the i-th finished commit in the
-- arguments. The attempt ID may be empty.
local function ending(i) return unpack(ARGV, 7 + 3 * i, 9 + 3 * i) end
count = tonumber(count)

local refusal = open_marker()
if refusal then return refusal end
local fence, corruption = load_fence(nil)
if corruption then return corrupt(corruption) end
local _
_, _, corruption = load_log(fence)
if corruption then return corrupt(corruption) end
local claim
claim, corruption = load_claim()
if corruption then return corrupt(corruption) end
if not fence then return { 'ended', text(NOW), '0' } end
if claimer ~= '' and (not claim or claim.claimer ~= claimer or claim.stands <= 0) then return { 'lease_lost', text(NOW) } end

-- settling is true if the caller is the original writer and a settler holds the claim. That settler
-- can only have been handed entries that are past their not_after. A claim by a writer that is
-- settling its own commits doesn't count, because no other process finishes those commits.
local settling = claimer == '' and claim and claim.stands > 0 and not claim.own
local stay = {}
-- stays reports whether a log entry must be left for a settler to finish. The original writer only
-- knows the result of its own request, and a settler's copy of the write may still succeed. Once a
-- settler has been handed a document write, the writer may therefore only finish it as confirmed.
-- This is rule STAY of e2e/model.
local function stays(e, outcome)
  return settling and e.not_after <= NOW or claimer == '' and outcome ~= 'confirmed' and was_tried(e)
end

-- Read and validate all entries before removing any. A commit that has no log entry of its own may
-- be part of a batch.
local entries, batches, batched, aside, seen, ids = {}, {}, {}, 0, {}, {}
for i = 1, count do ids[i] = ending(i) end
local metas = count > 0 and redis.call('HMGET', lock('logm'), unpack(ids))
for i = 1, count do
  local meta = metas[i]
  local id, outcome, attempt = ending(i)
  if meta and not seen[id] then
    local e = parse_entry(meta)
    if not e then return corrupt('log: an entry is damaged') end
    if (attempt == '' or attempt == e.attempt) and stays(e, outcome) then
      stay[#stay + 1] = id
    elseif attempt == '' or attempt == e.attempt then
      seen[id] = true
      e.id, e.outcome, e.meta = id, outcome, meta
      if outcome == 'quarantined' then
        aside = aside + 1
        e.effect = redis.call('HGET', lock('loge'), id)
        if #(e.effect or '') + #e.target ~= e.bytes then return corrupt('log: an effect is damaged') end
      end
      entries[#entries + 1] = e
    end
  elseif not seen[id] then
    local b, fault = batch_with(id, attempt)
    if fault then return corrupt(fault) end
    local place = b and b.place[id]
    if b and string.sub(b.marks, place, place) == '-' then
      if stays(b, outcome) then
        stay[#stay + 1] = id
      else
        seen[id] = true
        if outcome == 'quarantined' then aside = aside + 1 end
        if not b.fresh then
          b.fresh = {}
          for k = 1, b.count do b.fresh[k] = '-' end
          batches[#batches + 1] = b
        end
        b.fresh[place] = string.upper(MARKS[outcome])
        batched[#batched + 1] = { batch = b, place = place, id = id, outcome = outcome }
      end
    end
  end
end
if not positions_unique(batches) or not positions_unique(entries) then return corrupt('log: an entry is damaged') end
if aside > 0 then
  if not is(PREFIX .. 'aside', 'zset') then return corrupt('aside: wrong type') end
  redis.call('ZADD', PREFIX .. 'aside', '0', DIGEST)
end

local bytes, now = fence.log_bytes, text(NOW)
-- Collect the arguments for all outcomes first, so that each log key is updated with a single
-- command.
local out, endings, n = {}, {}, 0
for i, e in ipairs(entries) do
  if e.outcome == 'quarantined' then
    redis.call('HSET', lock('qtn'), e.id, e.meta)
    if e.effect then redis.call('HSET', lock('qte'), e.id, e.effect) end
  end
  out[i] = e.id
  endings[n + 1], endings[n + 2] = e.id, e.outcome .. ' ' .. times_at(e, 1) .. ' ' .. now .. ' ' .. e.digest
  n = n + 2
  bytes = bytes - e.bytes
end
for _, c in ipairs(batched) do
  if c.outcome == 'quarantined' then
    local meta, effect = alone(c.batch, c.place)
    redis.call('HSET', lock('qtn'), c.id, meta)
    if effect ~= '' then redis.call('HSET', lock('qte'), c.id, effect) end
  end
  endings[n + 1], endings[n + 2] = c.id, c.outcome .. ' ' .. times_at(c.batch, c.place) .. ' ' .. now .. ' ' .. NO_DIGEST
  n = n + 2
end
if #entries > 0 then
  redis.call('ZREM', lock('logq'), unpack(out))
  redis.call('HDEL', lock('logm'), unpack(out))
  redis.call('HDEL', lock('loge'), unpack(out))
end
for _, b in ipairs(batches) do
  mark(b, table.concat(b.fresh))
  bytes = bytes - end_batch(b, keep_ms, keep_entries)
end
if n > 0 then
  redis.call('HSET', lock('fence'), 'log_bytes', text(math.max(0, bytes)))
  keep_endings(endings, keep_ms, keep_entries)
end
list_unsettled()
return { 'ended', text(NOW), text(#entries + #batched), unpack(stay) }
