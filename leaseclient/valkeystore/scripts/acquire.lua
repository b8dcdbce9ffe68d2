#!lua
-- Grants the lease if no unexpired one exists.
-- ARGV: 6 canonical identity, 7-13 its components, 14 request digest,
--   15 idempotency key, 16 lease id, 17 principal, 18 client, 19 credential,
--   20 instance, 21 ttl, 22 maximum lifetime, 23 execution, 24 job, 25 trace,
--   26 request id, 27 metadata, 28 retention ms, 29 reclamation delay ms,
--   30 id and token of the lease of StarIntel that it replaces,
--   31 witness: registry, none or trust, 32 the history under which the witness
--   was asked, 33 the highest token that it knows, then the requests that it
--   knows of
local no, m = closed()
if no then return no end
local epoch = m.epoch_number

local idem = PREFIX .. 'idem:' .. ARGV[15]
if not is(idem, 'hash') then return corrupt('idempotency: wrong type') end
local fence, lease, damage = presented()
if damage then return corrupt(damage) end

-- A repetition is answered before anything else is judged, its deadline
-- included: the mutation has happened.
local first, known = hash(idem)
if known == 1 and first.op == 'forgotten' and leaves(idem) then return { 'forgotten', text(NOW) } end
if known > 0 then
  if first.op ~= 'acquire' or not first.digest or not first.lease_id or not number(first.acquired_at)
    or not number(first.expires_at) or known ~= 5 or not digest(first.digest, 64) or not leaves(idem) then
    return corrupt('idempotency: a field is missing or malformed')
  end
  local first_lease
  first_lease, damage = kept_evidence(first.lease_id, fence)
  if first.digest ~= ARGV[14] then
    if damage then return { 'idempotency_conflict', text(NOW) } end
    -- The caller finds out whether it is the same request of another credential.
    local r = first_lease.raw
    return { 'idempotency_conflict', text(NOW), first.digest, r[12], r[13], r[19], r[20] }
  end
  if damage then return corrupt(damage) end
  -- A result that points at the lease of another request would hand it out.
  local raw = first_lease.raw
  if raw[24] ~= ARGV[26] or raw[11] ~= ARGV[17] then return corrupt('idempotency: its evidence is of another request') end
  local stood = number(first.expires_at) - number(first.acquired_at)
  if stood <= 0 or stood > first_lease.ttl_ms then return corrupt('idempotency: its times contradict the lease') end
  -- The answer to the first one may have been lost before it was on disk. The
  -- server waits for what this connection wrote; so the same is written again.
  redis.call('HSET', idem, 'op', 'acquire')
  local state = state_of(first.lease_id, raw[26], lease)
  raw[17], raw[18], raw[26] = first.acquired_at, first.expires_at, 'active'
  return reply_lease({ 'lease_acquired', text(NOW), 'replayed', state }, raw)
end

no = late()
if no then return no end

if lease then
  return { 'lease_conflict', text(NOW) }
end
--starintel no = held_there(ARGV[30])
--starintel if no then return no end
no = history_changed(m)
if no then return no end
-- It would be void at once: its acquisition would lie before the generation.
if NOW < GENERATED then return { 'unavailable', text(NOW), 'the clock is behind the last recovery' } end
damage = ungrantable(fence)
if damage then return corrupt(damage) end
if redis.call('EXISTS', PREFIX .. 'lid:' .. ARGV[16]) ~= 0 then return corrupt('evidence: the lease id exists') end

local base = epoch * 1099511627776
local counter = math.max(fence and fence.token or 0, base)
local witnessed
no, witnessed = prove_counter(m, fence, counter, 31)
if no then return no end
--starintel counter, no = above_both(counter)
--starintel if no then return no end
local token = counter + 1
if token > MAX_NUMBER then return { 'exhausted', text(NOW) } end

local ttl, life = tonumber(ARGV[21]), tonumber(ARGV[22])
local expires = NOW + math.min(ttl, life)
local raw = {
  '1', LOCK_KEY, ARGV[7], ARGV[8], ARGV[9], ARGV[10], ARGV[11], ARGV[12], ARGV[13],
  ARGV[16], ARGV[17], ARGV[18], ARGV[19], ARGV[20], text(token), text(NOW), text(NOW), text(expires),
  ARGV[21], ARGV[22], ARGV[23], ARGV[24], ARGV[25], ARGV[26], ARGV[27], 'active',
}
if not indexes_ok(raw) then return corrupt('index: wrong type') end
if forget(witnessed, ARGV[28], ARGV[15]) then return { 'forgotten', text(NOW) } end

grant(m, fence, raw, ARGV[6], ARGV[31], ARGV[28], ARGV[29])
--starintel write_there({ lease_id = ARGV[16], fencing_token = token }, raw)
--starintel raise_there(token)
redis.call('HSET', idem, 'op', 'acquire', 'digest', ARGV[14], 'lease_id', ARGV[16], 'acquired_at', text(NOW),
  'expires_at', text(expires))
keep(idem, ARGV[28])
return reply_lease({ 'lease_acquired', text(NOW), 'first', 'active' }, raw)
