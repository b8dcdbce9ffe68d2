#!lua
-- Adopts a lease that StarIntel has granted, under its own id and token. From then on this
-- store has its record, too. Only one adopter ever gets that id and token, so commits, renewals and
-- releases tell it from its successor as they do for any lease.
-- ARGV: 6 canonical identity, 7-13 its components, 14 lease id, 15 token, 16 the end that
--   the envelope names, 17 execution, 18 trace, each of them empty where it names none, 19
--   retention ms, 20 reclamation delay ms, 21 adopter, 22 longest TTL here,
--   then the witness, as in acquire.lua
-- Without an identity the script only answers which identity the record has. The client checks
-- that the lock key belongs to that identity.
local adopter, longest_ttl, witness_at = ARGV[21], tonumber(ARGV[22]), 23
local no, m = closed()
if no then return no end
if ARGV[6] == '' then
  local r, ill = record_there()
  if ill then return corrupt(ill) end
  if not r or type(r.identity) ~= 'table' then return { 'lease_lost', text(NOW) } end
  local of = { 'identity', text(NOW) }
  for i = 3, 9 do of[i] = tostring(r.identity[FIELDS[i]]) end
  return of
end
local fence, lease, damage = presented()
if damage then return corrupt(damage) end
no = late()
if no then return no end

local function named(r)
  return r.lease_id == ARGV[14] and text(r.fencing_token) == ARGV[15] and (ARGV[16] == '' or tonumber(ARGV[16]) <= r.expires_at)
    and (ARGV[17] == '' or r.execution_id == ARGV[17]) and (ARGV[18] == '' or r.trace_id == ARGV[18])
end
local r
r, damage = record_there()
if damage then return corrupt(damage) end
if not r or not named(r) or (lease and not same_there(r, lease)) then return { 'lease_lost', text(NOW) } end
if lease then
  if redis.pcall('HGET', joint_key(), 'adopter') ~= adopter then return { 'lease_conflict', text(NOW) } end
  return reply_lease({ 'lease_adopted', text(NOW) }, lease.raw)
end

-- refused says why a lease that stands there cannot be used here.
local function refused(why) return { 'refused', text(NOW), why } end
-- Here the lease stands only while its adopter renews it, so that a dead one blocks nobody for long.
local stands_there = r.expires_at
if r.ttl_ms > longest_ttl then
  r.ttl_ms, r.renewed_at, r.expires_at = longest_ttl, NOW, math.min(r.expires_at, NOW + longest_ttl)
end
local raw
raw, damage = raw_there(r)
if not raw then return refused(damage) end
if '["' .. table.concat(raw, '","', 3, 9) .. '"]' ~= ARGV[6] then return corrupt("StarIntel's record: another identity") end
if not granted_there(r.lease_id) then return refused('it is the lease of another namespace') end
if redis.call('EXISTS', PREFIX .. 'lid:' .. r.lease_id) ~= 0 then return refused('it has ended here') end
if r.acquired_at < GENERATED then return refused('it was granted before the lease store was recovered') end

no = history_changed(m)
if no then return no end
damage = ungrantable(fence)
if damage then return corrupt(damage) end
local counter = math.max(fence and fence.token or 0, m.epoch_number * 1099511627776)
local witnessed
no, witnessed = prove_counter(m, fence, counter, witness_at)
if no then return no end
if r.fencing_token <= counter then
  raise_there(counter)
  return refused('its fencing token is not above those that were given out here; the next one that StarIntel grants is')
end
if r.acquired_at < m.changed_number then return refused('the lease store may have forgotten its adopter') end
if not indexes_ok(raw) then return corrupt('index: wrong type') end
forget(witnessed, ARGV[19])

grant(m, fence, raw, ARGV[6], ARGV[witness_at], ARGV[19], ARGV[20])
note_there(r.lease_id, stands_there)
redis.call('HSET', joint_key(), 'adopter', adopter)
return reply_lease({ 'lease_adopted', text(NOW) }, raw)
