#!lua flags=allow-oom
-- Releases a lease, provided that its ID, owner, instance and token all match the arguments.
--
-- The less obvious arguments are:
--   * acquisition: for a per-job lease, the name of the request that acquired it, or "adopted". It
--     is empty for other leases.
--   * brief_ms: how long the records of a released per-job lease are retained.
--   * if_idle: if not empty, the lease is only released if the commit log is empty.
--   * keep_ms through replicas: the same as in begin.lua.
local request_digest, request, lease_id, principal, instance, token, retry_window,
  acquisition, brief_ms,
  if_idle,
  keep_ms, keep_entries, ending, registry_mode, registered, replicas = unpack(ARGV, 7, 22)
-- ARGV[23] to ARGV[26] are the lease's receipt and index keys, which only the fast path uses.
local endings_at = 27

local refusal, m = open_marker()
if refusal then return refusal end

local idem = PREFIX .. 'idem:' .. request
local first, known = hash(idem)
if not first then return corrupt('idempotency: wrong type') end
local fence, lease, corruption = load_lock()
if corruption then return corrupt(corruption) end

if known > 0 then
  if first.op ~= 'release' or not digest(first.digest, 64) or known ~= 3 or not has_ttl(idem) then
    return corrupt('idempotency: a field is missing or malformed')
  end
  if first.digest ~= request_digest then return { 'idempotency_conflict', text(NOW) } end
  if first.lease_id ~= lease_id then return corrupt('idempotency: its result is of another lease') end
  local evidence
  evidence, corruption = kept_evidence(lease_id, fence)
  if corruption then return corrupt(corruption) end
  if evidence.state ~= 'released' then return corrupt('evidence: the lease is not released') end
  return { 'lease_released', text(NOW), 'replayed', packed(evidence) }
end

refusal = check_deadline()
if refusal then return refusal end
if not same(lease, lease_id, principal, instance, token) then return { 'lease_lost', text(NOW) } end
-- Before a per-job lease is released, any restart or failover must have been recorded in the
-- marker. predecessor_across relies on knowing that the release came after it.
local info = acquisition ~= '' and replication()
if info and not seen_before(m, info) then return { 'history_changed', text(NOW) } end
local without_evidence
corruption, without_evidence = unretirable(lease, fence)
if corruption then return corrupt(corruption) end
local entries, head, only_entries
entries, head, corruption, only_entries = load_log(fence)
if corruption then return corrupt(corruption) end

local free = end_piggybacked(head, only_entries, endings_at, tonumber(ending), keep_ms, keep_entries)
if free then
  redis.call('HSET', lock('fence'), 'log_bytes', text(math.max(0, fence.log_bytes - free)))
  if head.gone and entries == 1 then head = list_settled() else head = list_unsettled() end
end
if if_idle ~= '' and redis.call('ZCARD', lock('logq')) > 0 then return { 'in_flight', text(NOW) } end
-- A release with if_idle authorizes the job's acknowledgement, so it must pass the same checks as a
-- commit. If it doesn't pass, the caller falls back to a real commit.
local admits = if_idle == '' or not (check_registration(m, fence, lease, registry_mode, registered) or lacks_replicas(info, tonumber(replicas)))
if not admits then return { 'in_flight', text(NOW) } end

-- The records of a per-job lease are normally retained only briefly. If the result of a renewal is
-- stored, they are retained as long as for an ordinary lease, because a retry of that renewal needs
-- the lease record.
local acquired = PREFIX .. 'idem:' .. acquisition
local brief = acquisition ~= '' and (acquisition == 'adopted' or redis.pcall('HGET', acquired, 'lease_id') == lease_id)
  and redis.call('EXISTS', PREFIX .. 'rnw:' .. lease_id) == 0
-- inspect.lua only reads the "hist" list to find out whether the last lease expired. If the newest
-- entry in "hist" is an expired lease, this release must go to "hist" too, or that expiry would
-- still look current.
local last = brief and last_ended('hist', fence)
local retention = brief and brief_ms or lease.maximum_lifetime_ms + retry_window
local as_row = brief and not (last and last.state == 'expired')
if as_row and without_evidence and m.tokens then
  retire_job(lease)
else
  retire(lease, 'released', NOW, retention, { ended_by = principal }, as_row)
  if m.tokens and not brief then shorten_evidence(PREFIX .. 'lid:' .. lease_id, row_of(lease, NOW), retention) end
end
-- Require the lock's next leases to be registered, unless this is a per-job lease, which only its
-- holder can release. A per-job lease from before the upgrade to format 3 doesn't qualify, because
-- the counter record doesn't mark it as one.
if acquisition == '' or not of_job(fence) then share_lock(m, lease.expires_at) end
if brief then
  for _, key in ipairs({ acquired, PREFIX .. 'lid:' .. lease_id }) do redis.call('PEXPIREAT', key, text(NOW + tonumber(retention))) end
end
-- The lease has ended, so the sweeper may settle its unfinished commits as soon as they are past
-- their not_after time, without waiting for the lease's expiry time.
if head then redis.call('ZADD', PREFIX .. 'unsettled', text(head.not_after), DIGEST) end
redis.call('HSET', idem, 'op', 'release', 'digest', request_digest, 'lease_id', lease_id)
keep(idem, retention)
-- The broadcast can only be skipped if all waiting callers are known. Refusals are only recorded in
-- full for per-job leases that are exempt from registration; see note_refusal.
local waiters_known = brief and acquisition ~= 'adopted' and EXEMPT[fence.proved]
local uncontested = waiters_known and tell_waiters()
if not uncontested then notify('released', lease) end
-- If the lease is still local and Valkey hasn't restarted or failed over since the grant, no
-- replica or snapshot can contain it as an ordinary lease. The reply "local" then lets the holder
-- skip recording the release in the registry.
local since = local_since(fence, lease_id)
if since then unmark_local(since) end
local always_local = since == m.history and not history_changed(m)
return { 'lease_released', text(NOW), uncontested and 'uncontested' or always_local and 'local' or 'first', packed(lease) }
