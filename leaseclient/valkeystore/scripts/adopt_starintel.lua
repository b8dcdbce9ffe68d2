#!lua
-- Adopts a lease that StarIntel granted, by storing a lease record with the same ID and token. Only
-- one adopter ever receives that ID and token, so commits, renewals and releases can distinguish
-- the lease from its successor as usual.
--
-- If the caller sends no identity, the script only returns the identity from StarIntel's record.
-- The client then checks that the lock key matches that identity.
--
-- If "adopter" is empty, the caller only borrows the lease. A borrower receives the record
-- regardless of who has adopted the lease, and a record that a borrower creates can still be
-- adopted later.
--
-- "expires", "execution" and "trace" are empty if the message's envelope omits them. Durations are
-- in milliseconds.
local lease_id, token,
  expires, execution, trace,
  retry_window, reclamation, adopter, longest_ttl = unpack(ARGV, 7, 15)
local registry_at = 16 -- Index of the first argument for prove_counter.
longest_ttl = tonumber(longest_ttl or 0)
local borrows = adopter == ''

local refusal, m = open_marker()
if refusal then return refusal end
if IDENTITY == '' then
  local r, fault = record_there()
  if fault then return corrupt(fault) end
  if not r or type(r.identity) ~= 'table' then return { 'lease_lost', text(NOW) } end
  local of = { 'identity', text(NOW) }
  for _, name in ipairs(COMPONENTS) do of[#of + 1] = tostring(r.identity[name]) end
  return of
end
local fence, lease, corruption = load_lock()
if corruption then return corrupt(corruption) end
refusal = check_deadline()
if refusal then return refusal end

local function named(r)
  return r.lease_id == lease_id and text(r.fencing_token) == token and (expires == '' or tonumber(expires) <= r.expires_at)
    and (execution == '' or r.execution_id == execution) and (trace == '' or r.trace_id == trace)
end
local r
r, corruption = record_there()
if corruption then return corrupt(corruption) end
if not r or not named(r) or (lease and not same_there(r, lease)) then return { 'lease_lost', text(NOW) } end
refusal = history_changed(m)
if refusal then return refusal end

-- refused returns the error reply for a lease that is valid in StarIntel but can't be adopted.
local function refused(why) return { 'refused', text(NOW), why } end
local FORGOTTEN = 'the lease store may have forgotten its adopter'
local may_have_rival = not borrows and r.acquired_at < m.changed_number
if lease then
  if not borrows and only_borrowed(lease) then
    if may_have_rival then
      -- Valkey may have lost an earlier adopter in a restart or failover. Invalidate the borrowed
      -- record, which would otherwise prevent the caller from replacing the lease.
      corruption = lapse(lease, fence, true)
      return corruption and corrupt(corruption) or refused(FORGOTTEN)
    end
    redis.call('HSET', joint_key(), 'adopter', adopter)
  end
  if not borrows and redis.pcall('HGET', joint_key(), 'adopter') ~= adopter then return { 'lease_conflict', text(NOW) } end
  return with_record({ 'lease_adopted', text(NOW), predecessor(lease, latest_ended(fence)) }, lease)
end

-- Cap the TTL in this store, so that an adopter that dies doesn't block the lock for long.
local stands_there = r.expires_at
if r.ttl_ms > longest_ttl then
  r.ttl_ms, r.renewed_at, r.expires_at = longest_ttl, NOW, math.min(r.expires_at, NOW + longest_ttl)
end
local record
record, corruption = as_record(r)
if not record then return refused(corruption) end
if identity_of(record) ~= IDENTITY then return corrupt("StarIntel's record: another identity") end
if not granted_there(r.lease_id) then return refused('it is the lease of another namespace') end
if redis.call('EXISTS', PREFIX .. 'lid:' .. r.lease_id) ~= 0 then return refused('it has ended here') end
if r.acquired_at < GENERATED then return refused('it was granted before the lease store was recovered') end

local _, last
corruption, _, last = ungrantable(fence)
if corruption then return corrupt(corruption) end
refusal = unreserved(m, ARGV[registry_at], r.fencing_token)
if refusal then return refusal end
local known_requests, counter
refusal, known_requests, counter = prove_counter(m, fence, registry_at)
if refusal then return refusal end
-- The shard's token floor doesn't apply, because StarIntel's tokens come from its own counter. Lost
-- tokens that were used for a commit are covered by the registry check above.
counter = math.max(counter, VOIDED, fence and 0 or sharable_top(m))
if r.fencing_token <= counter then
  hook_raise(counter)
  return refused('its fencing token is not above those that were given out here; the next one that StarIntel grants is')
end
if may_have_rival then return refused(FORGOTTEN) end
if not indexes_ok(record) then return corrupt('index: wrong type') end
local retention = record.maximum_lifetime_ms + retry_window
forget(known_requests, retention)

grant(fence, record, proof_mark(m, fence, ARGV[registry_at]), retention, reclamation)
share_lock(m, record.acquired_at + record.maximum_lifetime_ms)
note_there(r.lease_id, stands_there)
redis.call('HSET', joint_key(), 'adopter', adopter)
return with_record({ 'lease_adopted', text(NOW), predecessor(record, last) }, record)
