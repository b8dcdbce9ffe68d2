#!lua
-- Grants a lease with a new fencing token, unless the lock already has an unexpired lease.
--
-- Durations are in milliseconds. The less obvious arguments are:
--   * replaces: the ID and token of a StarIntel lease that the new lease may replace.
--   * turn: the job's position among the waiting jobs, or empty; see wait_for_turn.
--   * idle_locks: how many idle locks the shard retains. It is empty unless this is a per-job
--     lease.
--   * replicas: how many replicas must be in sync, if the client doesn't wait for them itself.
--   * seen_in, seen: the Valkey history and grant count that the client last saw; see next_grant.
--   * seen_token: the highest token that the client has received, if tokens come from the clock.
local request_digest, request, ttl, life, retention, reclamation,
  replaces = unpack(ARGV, 7, 13)
local r = { record_version = '1', lock_key = LOCK_KEY, acquired_at = NOW, renewed_at = NOW, state = 'active' }
r.lease_id, r.owner_principal_id, r.owner_client_id, r.owner_credential_id, r.service_instance_id,
  r.execution_id, r.job_id, r.trace_id, r.request_id, r.metadata = unpack(ARGV, 14, 23)
set_identity(r, IDENTITY)
local turn = ARGV[24]
-- ARGV[25] to ARGV[27] are the names of the index keys, which only the fast path uses.
local idle_locks,
  replicas,
  seen_in, seen = unpack(ARGV, 28, 31)
local is_local = ARGV[32] == 'true'
local registry_at = 33 -- Index of the first argument for prove_counter.
local registry_mode, _, seen_token = unpack(ARGV, registry_at, registry_at + 2)

local refusal, m = open_marker()
if refusal then return refusal end
local for_job = idle_locks ~= '' and m.tokens ~= nil

local idem = PREFIX .. 'idem:' .. request
local first, known = hash(idem)
if not first then return corrupt('idempotency: wrong type') end
local fence, lease, corruption = load_lock()
if corruption then return corrupt(corruption) end

-- A retried request receives its original result before any other check, even if its deadline has
-- passed, because the lease has already been granted.
if known == 1 and first.op == 'forgotten' and has_ttl(idem) then return { 'forgotten', text(NOW) } end
if known > 0 then
  if first.op ~= 'acquire' or not first.digest or not first.lease_id or not number(first.acquired_at)
    or not number(first.expires_at) or known ~= 5 or not digest(first.digest, 64) or not has_ttl(idem) then
    return corrupt('idempotency: a field is missing or malformed')
  end
  local granted
  if lease and lease.lease_id == first.lease_id and EXEMPT[fence.proved] and lacks_evidence(lease.lease_id) then
    granted = lease
  else
    granted, corruption = kept_evidence(first.lease_id, fence)
  end
  if first.digest ~= request_digest then
    if corruption then return { 'idempotency_conflict', text(NOW) } end
    -- Return these fields so that the client can check whether this is the same request, retried
    -- with a different credential.
    return { 'idempotency_conflict', text(NOW), first.digest, granted.owner_client_id, granted.owner_credential_id,
      text(granted.ttl_ms), text(granted.maximum_lifetime_ms) }
  end
  if corruption then return corrupt(corruption) end
  -- If a corrupt idempotency record pointed to another request's lease, replaying it would hand
  -- that lease to the wrong caller.
  if granted.request_id ~= r.request_id or granted.owner_principal_id ~= r.owner_principal_id then
    return corrupt('idempotency: its evidence is of another request')
  end
  local stood = number(first.expires_at) - number(first.acquired_at)
  if stood <= 0 or stood > granted.ttl_ms then return corrupt('idempotency: its times contradict the lease') end
  -- The original grant may not have reached the disk yet. WAITAOF only waits for writes made on the
  -- current connection, so rewrite an existing value to give it something to wait for.
  redis.call('HSET', idem, 'op', 'acquire')
  local state = state_of(first.lease_id, granted.state, lease)
  granted.renewed_at, granted.expires_at, granted.state = number(first.acquired_at), number(first.expires_at), 'active'
  local exempt = reserves(m, registry_mode) and fence and EXEMPT[fence.proved]
  return { 'lease_acquired', text(NOW), 'replayed', state, '', predecessor(granted, latest_ended(fence)),
    m.history, text(m.format), exempt and 'exempt' or '', '0', '', '0', '0', '0', packed(granted) }
end

refusal = check_deadline()
if refusal then return refusal end

if lease then
  note_refusal(fence, turn)
  if for_job and waits_in_line(turn) then return { 'lease_conflict', text(NOW), 'behind' } end
  local told = for_job and tell_holder(lease, r.service_instance_id, turn)
  return { 'lease_conflict', text(NOW), told and 'known' or nil }
end
refusal = hook_acquire(replaces)
if refusal then return refusal end
local info = replication()
if not seen_before(m, info) then return { 'history_changed', text(NOW) } end
if lacks_replicas(info, tonumber(replicas)) then return { 'unavailable', text(NOW), 'too few replicas are near the primary' } end
-- If the clock is behind the last recovery, a new lease would appear to predate the recovery and be
-- invalid immediately.
if NOW < GENERATED then return { 'unavailable', text(NOW), 'the clock is behind the last recovery' } end
local entries, last
corruption, entries, last = ungrantable(fence)
if corruption then return corrupt(corruption) end
if not lacks_evidence(r.lease_id) then return corrupt('evidence: the lease id exists') end
if turn ~= '' then
  local waits, missing = wait_for_turn(turn)
  if waits then return { missing and 'job_missing' or 'lease_conflict', text(NOW), 'known' } end
end

local grants
if m.tokens then grants, refusal = next_grant(m, seen_in, seen, registry_mode, seen_token) end
if refusal then return refusal end
lost_counter(m, fence)
local counter, known_requests, confirmed = safe_counter(m, fence), {}, nil
if for_job then
  refusal = unproved(m, registry_mode)
else
  -- After a restart or failover, tokens must be reserved before the counter is verified. The
  -- reservation sets the token floor, which determines whether a lost token is harmless.
  refusal = unreserved(m, registry_mode, counter)
  if not refusal then refusal, known_requests, confirmed = prove_counter(m, fence, registry_at) end
end
if refusal then return refusal end
counter, refusal = hook_counter(counter)
if refusal then return refusal end
local token = counter + 1
if token > MAX_NUMBER then return { 'exhausted', text(NOW) } end
refusal = unreserved(m, registry_mode, token)
if refusal then return refusal end
local proved = proof_mark(m, fence, registry_mode)
if for_job then proved = job_mark(fence) end
if proved == 'jobs' and not is(PREFIX .. 'idle', 'zset') then return corrupt('idle locks: wrong type') end

r.fencing_token, r.ttl_ms, r.maximum_lifetime_ms = token, tonumber(ttl), tonumber(life)
r.expires_at = NOW + math.min(r.ttl_ms, r.maximum_lifetime_ms)
if not indexes_ok(r) then return corrupt('index: wrong type') end
if forget(known_requests, retention, request) then return { 'forgotten', text(NOW) } end

grant(fence, r, proved, retention, reclamation)
if not for_job then share_lock(m, NOW + r.maximum_lifetime_ms) end
if grants then redis.call('HSET', KEYS[1], 'grants', text(grants)) end
hook_write(r)
redis.call('HSET', idem, 'op', 'acquire', 'digest', request_digest, 'lease_id', r.lease_id, 'acquired_at', text(NOW),
  'expires_at', text(r.expires_at))
keep(idem, retention)
local reserved = reserves(m, registry_mode)
if not ASKS_REGISTRY[registry_mode] then confirmed = nil end
local before = predecessor(r, last)
if reserved and fence and token == m.tokens.floor + 1 and before == '' then before = predecessor_across(m, fence, last, confirmed) end
if is_local and reserved then mark_local(m, r.lease_id) end
local inherited = reserved and seen_in ~= history_name(m) and redis.call('HGET', KEYS[1], 'inherited')
local out = {
  'lease_acquired', text(NOW), 'first', 'active', entries == 0 and 'settled' or '', before,
  m.history, text(m.format), reserved and EXEMPT[proved] and 'exempt' or '', text(own_counter(m, fence)),
  reserved and history_name(m) or '', text(grants or 0), text(number(inherited) or 0), text(reserved and m.tokens.ceiling or 0),
  packed(r),
}
if proved == 'jobs' then reclaim(m, idle_locks) end
return out
