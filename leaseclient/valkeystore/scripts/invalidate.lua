#!lua flags=allow-oom
-- Force-releases or revokes a lease. The lease must match the given ID and token, so a successor is
-- never affected. The audit event is written atomically with the change.
--
-- "op" and "state" are either force_release and released, or revoke and revoked. "principal",
-- "client", "credential" and "instance" identify the administrator.
local request_digest, request, lease_id, token, retry_window,
  op, state,
  principal, client, credential, instance,
  reason, incident, request_id, correlation, decision, max_events = unpack(ARGV, 7)
local refusal, m = open_marker()
if refusal then return refusal end

local idem = PREFIX .. 'idem:' .. request
if not is(idem, 'hash') then return corrupt('idempotency: wrong type') end
local fence, lease, corruption = load_lock()
if corruption then return corrupt(corruption) end

local first, known = hash(idem)
if known > 0 then
  if first.op ~= op or not digest(first.digest, 64) or not number(first.in_flight) or known ~= 4 or not has_ttl(idem) then
    return corrupt('idempotency: a field is missing or malformed')
  end
  if first.digest ~= request_digest then return { 'idempotency_conflict', text(NOW) } end
  if first.lease_id ~= lease_id then return corrupt('idempotency: its result is of another lease') end
  local evidence
  evidence, corruption = kept_evidence(lease_id, fence)
  if corruption then return corrupt(corruption) end
  if evidence.state ~= state then return corrupt('evidence: the lease has another state') end
  -- WAITAOF only waits for writes made on the current connection. Rewrite an existing value, so
  -- that it also waits for the original request's writes.
  redis.call('HSET', idem, 'op', op)
  return with_record({ 'lease_invalidated', text(NOW), 'replayed', first.in_flight }, evidence)
end

refusal = check_deadline()
if refusal then return refusal end
if not lease or lease.lease_id ~= lease_id or text(lease.fencing_token) ~= token then
  return { 'lease_lost', text(NOW) }
end
-- The credential that holds a lease isn't allowed to force-release or revoke it.
if lease.owner_credential_id == credential then return { 'access_denied', text(NOW) } end
corruption = unretirable(lease, fence)
if corruption then return corrupt(corruption) end
local entries, head
entries, head, corruption = load_log(fence)
if corruption then return corrupt(corruption) end
local audit = PREFIX .. 'audit'
if not is(audit, 'stream') then return corrupt('audit: wrong type') end

local in_flight = text(commits_in(entries))
local retention = lease.maximum_lifetime_ms + retry_window
retire(lease, state, NOW, retention, { ended_by = principal, reason = reason, incident_id = incident })
share_lock(m, lease.expires_at)
-- The lease has ended, so the sweeper may settle its unfinished commits as soon as they are past
-- their not_after time.
if head then redis.call('ZADD', PREFIX .. 'unsettled', text(head.not_after), DIGEST) end
redis.call('HSET', idem, 'op', op, 'digest', request_digest, 'lease_id', lease_id, 'in_flight', in_flight)
keep(idem, retention)
redis.call('XADD', audit, 'MAXLEN', '~', max_events, '*', 'v', '1', 'event_type', 'target_lease_' .. op, 'at', text(NOW),
  'code', state == 'revoked' and 'lease_revoked' or 'lease_released',
  'request_id', request_id, 'correlation_id', correlation, 'decision_id', decision,
  'trace_id', lease.trace_id, 'execution_id', lease.execution_id, 'job_id', lease.job_id,
  'principal_id', principal, 'client_id', client, 'credential_id', credential, 'service_instance_id', instance,
  'tenant_id', lease.tenant_id, 'program_id', lease.program_id, 'target_namespace', lease.target_namespace, 'target_id', lease.target_id,
  'actor_name', lease.actor_name, 'workflow_name', lease.workflow_name, 'operation_class', lease.operation_class,
  'lease_id', lease.lease_id, 'fencing_token', text(lease.fencing_token),
  'previous_state', 'active', 'resulting_state', state, 'reason', reason, 'incident_id', incident,
  'in_flight', in_flight)
notify(op, lease)
return with_record({ 'lease_invalidated', text(NOW), 'first', in_flight }, lease)
