#!lua flags=allow-oom
-- Extends the lease of exactly this owner, instance and token.
local request_digest, request, lease_id, principal, instance, token,
  retry_window, reclamation, -- in ms; a window of 0 remembers nothing
  role = unpack(ARGV, 7) -- holder, voucher or other; see local.go
local refusal, m = open_marker()
if refusal then return refusal end

-- Renewal results are kept in one hash for each lease, with a field for each request, because a
-- lease has many renewals that can all expire together.
local results = PREFIX .. 'rnw:' .. lease_id
if not is(results, 'hash') then return corrupt('idempotency: wrong type') end
if redis.call('PEXPIRETIME', results) == -1 then return corrupt('idempotency: renewals never leave the store') end
local fence, lease, corruption = load_lock()
if corruption then return corrupt(corruption) end

local first = redis.call('HGET', results, request)
if first then
  local of, renewed, expires = string.match(first, '^(%S+) (%d+) (%d+)$')
  if not of or not digest(of, 64) or not number(renewed) or not number(expires) then
    return corrupt('idempotency: a renewal is malformed')
  end
  if of ~= request_digest then return { 'idempotency_conflict', text(NOW) } end
  local evidence
  evidence, corruption = kept_evidence(lease_id, fence)
  if corruption then return corrupt(corruption) end
  local stood = number(expires) - number(renewed)
  if stood <= 0 or stood > evidence.ttl_ms then return corrupt('idempotency: the times of a renewal contradict its lease') end
  evidence.renewed_at, evidence.expires_at, evidence.state = number(renewed), number(expires), state_of(lease_id, evidence.state, lease)
  return { 'lease_renewed', text(NOW), 'replayed', packed(evidence) }
end

refusal = check_deadline()
if refusal then return refusal end
if not same(lease, lease_id, principal, instance, token) then return { 'lease_lost', text(NOW) } end
refusal = hook_renew(lease, fence)
if refusal then return refusal end

-- Remembering the result sets the TTL of the evidence. Evidence without a TTL is corrupt, and
-- setting one would hide that.
if retry_window ~= '0' and redis.call('PEXPIRETIME', PREFIX .. 'lid:' .. lease_id) == -1 then
  return corrupt('evidence: it never leaves the store')
end

-- A local lease of an earlier history may have been released, which only its holder knows.
local since = local_since(fence, lease_id)
if since and role == 'holder' then
  if since ~= m.history or history_changed(m) then return { 'unvouched', text(NOW) } end
elseif since then
  refusal = role ~= 'voucher' and (history_changed(m) or since ~= m.history and { 'lease_lost', text(NOW) })
  if refusal then return refusal end
  unmark_local(since)
end

local last = lease.acquired_at + lease.maximum_lifetime_ms
local expires = math.min(NOW + lease.ttl_ms, last)
redis.call('HSET', lock('lease'), 'renewed_at', text(NOW), 'expires_at', text(expires))
keep(lock('lease'), expires + tonumber(reclamation) - NOW)
if retry_window ~= '0' then
  local retention = lease.maximum_lifetime_ms + retry_window
  redis.call('HSET', results, request, request_digest .. ' ' .. text(NOW) .. ' ' .. text(expires))
  keep(results, retention)
  if EXEMPT[fence.proved] and lacks_evidence(lease_id) then write_evidence(lease) end
  keep(PREFIX .. 'lid:' .. lease_id, retention)
end
lease.renewed_at, lease.expires_at = NOW, expires
hook_write(lease)
return { 'lease_renewed', text(NOW), 'first', packed(lease) }
