#!lua flags=allow-oom
-- Returns a lock's unfinished commits to a settler, which is a process that finishes them. It also
-- gives the settler a claim: for claim_ms, only that settler may send those writes and record their
-- outcomes.
--
-- The mode is "before", "sweep" or "own"; see leaseclient.ClaimMode. These arguments apply to the
-- mode "before":
--   * token: the claimer's fencing token. Entries with lower tokens are claimed.
--   * writer: the name of the claiming writer, or empty.
--   * upto: the position up to which entries of the claimer's own lease are claimed too, or 0 if
--     the script should work that out.
local mode, claimer, claim_ms,
  token,
  max_entries, max_bytes,
  writer, upto,
  ids = unpack(ARGV, 6, 14)
-- The commit IDs for the mode "own" follow ARGV[named]. After them comes the attempt ID of each
-- commit, or '' if it is unknown.
local named = 14
claim_ms, token, upto, ids = tonumber(claim_ms), tonumber(token), tonumber(upto), tonumber(ids)
max_entries, max_bytes = tonumber(max_entries), tonumber(max_bytes)

local refusal, m = open_marker()
if refusal then return refusal end
refusal = check_deadline()
if refusal then return refusal end
local fence, lease, corruption = current()
if corruption then return corrupt(corruption) end
local _, head
_, head, corruption = load_log(fence)
corruption = corruption or anchor_log(head)
if corruption then return corrupt(corruption) end
local claim
claim, corruption = load_claim()
if corruption then return corrupt(corruption) end

local tried = last_tried()
if mode == 'before' and upto == 0 and writer ~= '' then
  -- A writer must also settle its own entries if a settler has already been handed them.
  upto = math.max(tried, others_left(head, fence, token, writer, 0, m.changed_number))
end
-- before reports whether a log entry must be finished before the claimer can begin new commits.
local function before(e) return e.token < token or (e.token == token and e.seq <= upto) end
local function reply(wait, settled, entries, ended)
  local out = { 'claimed', text(NOW), text(wait), settled, text(upto), fence and fence.identity or '', text(#entries), text(tried) }
  for _, e in ipairs(entries) do
    out[#out + 1] = e.id
    out[#out + 1] = e.meta
    out[#out + 1] = e.effect
  end
  for _, v in ipairs(ended or {}) do out[#out + 1] = v end
  return out
end

-- In the mode "own", every reply includes the outcomes of those requested commits that have already
-- finished, because another process may have finished them.
local ended, wanted, open = {}, {}, 0
if mode == 'own' then
  for i = 1, ids do
    local id = ARGV[named + i]
    local done = redis.call('HGET', lock('done'), id)
    local there, batch, fault = redis.call('HEXISTS', lock('logm'), id) == 1, nil, nil
    if not there then batch, fault = batch_with(id, ARGV[named + ids + i]) end
    if fault then return corrupt(fault) end
    if there or (batch and string.sub(batch.marks, batch.place[id], batch.place[id]) == '-') then
      local entry = batch and batch.id or id
      wanted[entry] = (wanted[entry] or 0) + 1
      open = open + 1
    elseif done then
      local ending = parse_ending(done)
      if not ending then return corrupt('log: an ending is damaged') end
      ended[#ended + 1] = id
      ended[#ended + 1] = ending.outcome
    end
  end
  if open == 0 then return reply(0, 'settled', {}, ended) end
elseif not head or (mode == 'before' and not before(head)) then
  return reply(0, 'settled', {}, ended)
end

-- The sweeper skips the entries of an active lease, because the sidecar that began them normally
-- finishes them. The exception is an entry that is still unfinished a whole TTL after not_after:
-- its sidecar must be gone, and another process is renewing the lease.
if mode == 'sweep' and lease and lease.lease_id == head.lease_id and NOW < head.not_after + lease.ttl_ms then
  local look = math.min(lease.expires_at, head.not_after + lease.ttl_ms)
  redis.call('ZADD', PREFIX .. 'unsettled', text(look), DIGEST)
  return reply(look - NOW, 'open', {}, ended)
end
-- The original writer may still send the write until not_after, so a settler has to wait until
-- then. This is rule NOT_AFTER of e2e/model.
if mode ~= 'own' and head.not_after > NOW then return reply(head.not_after - NOW, 'open', {}, ended) end

-- If the existing claim has more time left than a new claim would be given, the clock must have
-- been set back. Shorten the claim, so that it doesn't block settlement for too long.
if claim and claim.stands > claim_ms then
  claim.stands = claim_ms
  redis.call('HSET', lock('claim'), 'until', text(NOW + claim.stands))
end
-- Only one settler at a time may work on a lock. This is rule CLAIM of e2e/model.
if claim and claim.stands > 0 and claim.claimer ~= claimer then return reply(claim.stands, 'open', {}, ended) end

local bytes, commits, entries = 0, 0, {}
local start, step = 0, 100
-- Batches are returned whole, so the last batch may take the total past max_entries. The client
-- leaves the extra commits for its next claim.
while commits < max_entries do
  local batch = redis.call('ZRANGE', lock('logq'), start, start + step - 1, 'WITHSCORES')
  local full = false
  for i = 1, #batch, 2 do
    local id = batch[i]
    if mode ~= 'own' or wanted[id] then
      local meta = redis.call('HGET', lock('logm'), id)
      local e = parse_entry(meta)
      if not e or text(e.seq) ~= batch[i + 1] then return corrupt('log: an entry is damaged') end
      if (mode ~= 'own' and e.not_after > NOW) or (mode == 'before' and not before(e))
        or (#entries > 0 and (commits >= max_entries or bytes + e.bytes > max_bytes)) then
        full = true
        break
      end
      e.id, e.meta, e.effect = id, meta, redis.call('HGET', lock('loge'), id) or ''
      if #e.effect + #e.target ~= e.bytes then return corrupt('log: an effect is damaged') end
      bytes, commits = bytes + e.bytes, commits + (wanted[id] or open_in(e))
      entries[#entries + 1] = e
    end
  end
  if full or #batch < 2 * step then break end
  start = start + step
end
local tries = tried
for _, e in ipairs(entries) do
  if mode ~= 'own' and DOCUMENTS[e.kind] then tries = math.max(tries, e.seq + (e.count or 1) - 1) end
end
if tries > tried then redis.call('HSET', lock('tried'), 'seq', text(tries)) end
local deadline = NOW + claim_ms
redis.call('HSET', lock('claim'), 'claimer', (mode == 'own' and 'own:' or '') .. claimer, 'until', text(deadline))
redis.call('PEXPIREAT', lock('claim'), text(deadline))
return reply(0, 'open', entries, ended)
