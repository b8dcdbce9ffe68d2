#!lua
-- Accepts commits for one lock by appending them to its commit log, in order and all or nothing.
-- This is the linearization point of every fenced write.
--
-- The script implements four rules of e2e/model:
--   * LEASE_CHECK: only the current lease may commit.
--   * LOG: the payload of every accepted commit is stored in the log.
--   * TAKEOVER: the entries of earlier leases must be settled first.
--   * PAUSE: nothing is accepted right after a restart or failover.
--
-- The arguments that follow the lease's ID, owner and token are:
--   * bound: the arrival bound, in milliseconds.
--   * max_entries, max_bytes, max_aside: the limits of the log and of the quarantine.
--   * attempt, count: the ID of this Begin attempt, and the number of log entries in it.
--   * registry_mode, registered: see check_registration.
--   * replicas: how many replicas must be in sync.
--   * quiet: how many milliseconds to pause after the server may have lost data.
--   * writer: the name of the calling process, or empty.
--   * settled: the position up to which the log is known to be settled.
--   * size: the total size of the destinations and payloads, in bytes.
--   * after: the ID of the attempt that must have created the log's last entry, or empty.
--   * width: the number of commits per entry, which is more than 1 for a batch.
--   * keep_ms, keep_entries: how long outcome records are retained, and how many of them.
--   * ending: the number of earlier entries whose outcomes this call carries.
local lease_id, principal, token,
  bound, max_entries, max_bytes, max_aside,
  attempt, count,
  registry_mode, registered,
  replicas, quiet,
  writer, settled,
  size,
  after,
  width,
  keep_ms, keep_entries, ending = unpack(ARGV, 7, 27)
-- ARGV[28] is the lease's receipt, which only the fast path uses.
token, count, width, ending = tonumber(token), tonumber(count), tonumber(width), tonumber(ending)
-- The remaining arguments are, in this order:
--   * The ID and payload of each commit.
--   * The metadata of each log entry, starting at its size field.
--   * The outcomes of earlier commits; see end_batches.
--
-- The client builds the metadata, and the script only prepends the position and the timestamps,
-- because concatenating strings in Lua takes longer than writing the entry.
local ids_and_effects, entry_texts = 29, 28 + 2 * count
local function digest_and_size(i)
  local bytes, of = string.match(ARGV[entry_texts + i], '^(%d+) %S+ (%x+) ')
  return of, tonumber(bytes)
end

local refusal, m = open_marker()
if refusal then return refusal end
if width > 1 and m.format == 1 then return { 'one_by_one', text(NOW) } end
local fence, lease, corruption = load_lock()
if corruption then return corrupt(corruption) end
local entries, head, only_entries
entries, head, corruption, only_entries = load_log(fence)
corruption = corruption or anchor_log(head)
if corruption then return corrupt(corruption) end

local ids = {}
for i = 1, count do ids[i] = ARGV[ids_and_effects + 2 * i - 2] end
local metas = head and redis.call('HMGET', lock('logm'), unpack(ids)) or {}
local endings = not only_entries and redis.call('HMGET', lock('done'), unpack(ids)) or {}
local known, open, again, fresh, bytes = {}, {}, {}, count, tonumber(size)
for i = 1, count do
  if metas[i] or endings[i] then
    local ended
    if metas[i] then
      known[i] = parse_entry(metas[i])
      if not known[i] then return corrupt('log: an entry is damaged') end
      known[i].id = ids[i]
      open[#open + 1] = known[i]
    else
      ended = parse_ending(endings[i])
      if not ended then return corrupt('log: an ending is damaged') end
      -- A cancelled commit never sent its write, so its ID may be begun again. Every other outcome
      -- is final.
      if ended.outcome ~= 'cancelled' then known[i] = ended else again[#again + 1] = ids[i] end
    end
    if known[i] then
      local _, own = digest_and_size(i)
      fresh, bytes = fresh - 1, bytes - own
    end
  end
end
if not positions_unique(open) then return corrupt('log: an entry is damaged') end

-- A retry with a known commit ID must have the same content. While that commit is unfinished, the
-- retry must also use the same lease. Otherwise a former lease holder could reuse one of its
-- successor's commit IDs to send a write.
local holds = fence and lease and lease.lease_id == lease_id
  and lease.owner_principal_id == principal and lease.fencing_token == token and token >= fence.hwm
local earlier, conflict, in_flight = false, false, nil
for i = 1, count do
  local e = known[i]
  if e then
    if e.digest ~= digest_and_size(i) and e.digest ~= NO_DIGEST then conflict = true end
    if e.outcome then
      -- The commit has already finished, so it doesn't matter which lease began it.
    elseif e.lease_id ~= lease_id then
      -- The entry belongs to another lease. That is only acceptable if the caller holds the current
      -- lease and the entry is older, in which case the check for unsettled entries below makes the
      -- caller wait for it.
      if not holds or e.token >= token then return { 'lease_lost', text(NOW) } end
      earlier = true
    elseif e.attempt ~= attempt then
      in_flight = math.max(in_flight or 0, e.not_after - NOW)
    end
  end
end
if conflict then return { 'idempotency_conflict', text(NOW) } end
-- Other writers' entries must be settled before a new commit begins, even if this call is a retry
-- of one of them. Only the current lease holder is asked to wait, because waiting can't help a
-- caller that has lost its lease.
local left = holds and others_left(head, fence, token, writer, tonumber(settled), m.changed_number) or 0
if left > 0 and (head.token < token or fresh > 0 or in_flight) then
  return { 'unsettled', text(NOW), text(entries), text(math.max(0, head.not_after - NOW)), text(left) }
end
-- Two requests with the same commit ID can be in flight at once. Only the attempt that created the
-- entry may send, finish or cancel the commit, so any other attempt is asked to wait.
if in_flight then return { 'in_flight', text(NOW), text(in_flight) } end

if fresh > 0 and after ~= '' then
  local tail = head and parse_entry(redis.call('HGET', lock('logm'), head.tail))
  if not tail or tail.attempt ~= after then return { 'early', text(NOW) } end
end

if fresh > 0 then
  refusal = check_deadline()
  if refusal then return refusal end
  if not holds then return { 'lease_lost', text(NOW) } end
  local info = replication()
  if not seen_before(m, info) or m.changed_number > NOW then return { 'history_changed', text(NOW) } end
  -- Pause after a restart or failover. Valkey may have lost log entries, and their writes need time
  -- to arrive or be aborted before new writes are accepted.
  if m.changed_number > 0 and NOW < m.changed_number + tonumber(quiet) then
    return { 'settling', text(NOW), text(m.changed_number + tonumber(quiet) - NOW) }
  end
  refusal = check_registration(m, fence, lease, registry_mode, registered)
  if refusal then return refusal end
  if lacks_replicas(info, tonumber(replicas)) then return { 'unavailable', text(NOW), 'too few replicas are near the primary' } end
end
if earlier then return corrupt('log: its entries are not in the order of their tokens') end
if fresh > 0 then
  -- Enforce the quarantine's size limit now, because it must always be possible to quarantine a
  -- commit once it has been accepted.
  if not only_entries and redis.call('HLEN', lock('qtn')) >= tonumber(max_aside) then return { 'quarantine_full', text(NOW) } end
  -- The limit applies to commits, and one entry can be a batch of many commits. An exact count is
  -- slow, so only count when the range of log positions shows that the limit may be exceeded.
  local open, most = entries + fresh * width, tonumber(max_entries)
  if open <= most and head and fence.seq - head.seq + fresh * width >= most then open = commits_in(entries) + fresh * width end
  if open > most or fence.log_bytes + bytes > tonumber(max_bytes) then
    return { 'log_full', text(NOW), text(open - fresh * width), text(fence.log_bytes) }
  end
end

-- The reply starts with the values that all new commits share. Each commit that was already known
-- adds six more values.
local seq, not_after = fence and fence.seq or 0, NOW + tonumber(bound)
local ends = text(fresh > 0 and lease.expires_at or 0)
local out = { 'begun', text(NOW), text(seq + 1), text(not_after), ends, '0' }
local ended_flag = #out
local times = ' ' .. text(token) .. ' ' .. text(NOW) .. ' ' .. text(not_after) .. ' ' .. ends .. ' '
-- Collect the arguments for all commits first, so that each key is written with a single command.
local order, written, effects, n, with_effect = {}, {}, {}, 0, 0
for i = 1, count do
  local e = known[i]
  if e then
    for _, v in ipairs({ i, e.seq, e.accepted, e.not_after, e.expires }) do out[#out + 1] = text(v) end
    out[#out + 1] = e.outcome or (e.count and e.marks ~= '' and '=' .. e.marks) or ''
  else
    local position, id, effect = text(seq + 1), ids[i], ARGV[ids_and_effects + 2 * i - 1]
    seq = seq + width
    order[n + 1], order[n + 2] = position, id
    written[n + 1], written[n + 2] = id, '1 ' .. position .. times .. ARGV[entry_texts + i]
    n = n + 2
    if effect ~= '' then
      effects[with_effect + 1], effects[with_effect + 2] = id, effect
      with_effect = with_effect + 2
    end
  end
end
if fresh > 0 then
  if #again > 0 then
    redis.call('HDEL', lock('done'), unpack(again))
    redis.call('ZREM', lock('doneq'), unpack(again))
  end
  redis.call('ZADD', lock('logq'), unpack(order))
  redis.call('HSET', lock('logm'), unpack(written))
  if with_effect > 0 then redis.call('HSET', lock('loge'), unpack(effects)) end
  local free = end_piggybacked(head, only_entries, entry_texts + count + 1, ending, keep_ms, keep_entries)
  if free then out[ended_flag] = '1' end
  redis.call('HSET', lock('fence'), 'seq', text(seq), 'log_bytes', text(math.max(0, fence.log_bytes + bytes - (free or 0))),
    'hwm', text(token), 'hwm_lease', lease_id)
  if not head or (head.gone and entries == 1) then
    redis.call('ZADD', PREFIX .. 'unsettled', text(not_after), DIGEST)
  elseif free then
    list_unsettled()
  end
end
return out
