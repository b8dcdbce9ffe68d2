#!lua flags=allow-oom
-- Renews a lease, provided that its ID, owner, instance and token all match the arguments.
--
-- retry_window and reclamation are in milliseconds. If retry_window is 0, the result isn't stored
-- for retries. "role" is "holder", "voucher" or "other"; see roleOf in local.go.
local request_digest, request, lease_id, principal, instance, token,
  retry_window, reclamation,
  role = unpack(ARGV, 7)
local refusal, m = open_marker()
if refusal then return refusal end

-- The results of a lease's renewals share one hash, with a field per request, because a lease is
-- renewed many times and all of the results can expire together.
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

-- Storing the renewal's result also sets the TTL of the record under the lease ID. If that record
-- has no TTL, it is corrupt, and setting one would hide the corruption.
if retry_window ~= '0' and redis.call('PEXPIRETIME', PREFIX .. 'lid:' .. lease_id) == -1 then
  return corrupt('evidence: it never leaves the store')
end

-- After a restart or failover, a local lease may be one whose release was lost, and only its holder
-- knows whether it is. The holder must vouch for the lease by renewing it with the role "voucher",
-- which turns it into an ordinary lease.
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
