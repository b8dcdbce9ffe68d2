-- The fast path of acquire.lua. It grants a per-job lease if the lock is new or its last lease was
-- also a per-job lease. It grants a local lease if the lock's counter has been verified against the
-- registry, or if neither Valkey nor the registry knows the lock.
local request_digest, request, ttl, life, retention, reclamation, _, lease_id, principal, client, credential, instance,
  execution, job, trace, request_id, metadata, turn, by_owner, by_target, by_program, idle_locks, replicas, seen_in, seen,
  is_local, registry_mode, asked_under, registered, known_request = unpack(ARGV, 7, 36)
local for_job = idle_locks ~= ''
assert((is_local == 'true') ~= for_job and (for_job or turn == ''))
local ended, receipt = nil, nil
local tenant, program, namespace, target, actor, workflow, class = unpack(cjson.decode(IDENTITY))

include 'start'
local idem, idle = PREFIX .. 'idem:' .. request, PREFIX .. 'idle'
local hist, evidence, shared = PREFIX .. 'hist:' .. DIGEST, PREFIX .. 'lid:' .. lease_id, PREFIX .. 'shared:' .. DIGEST
-- Only a per-job lease requires the "shared" key to be absent. For a local lease, "idem" is checked
-- twice instead.
local unshared = for_job and shared or idem
local found = call('EXISTS', lease_key, idem, evidence, PREFIX .. 'turns:' .. DIGEST, unshared, hist)
assert(found == 0 or found == 1 and call('EXISTS', hist) == 1)
include 'log'
include 'marker'
include 'server'
include 'fence'
-- ZCARD raises an error if a key isn't a sorted set, so it serves as a type check.
for _, key in ipairs({ unsettled_key, by_owner, by_target, by_program }) do call('ZCARD', key) end
local grants, sharable = unpack(call('HMGET', KEYS[1], 'grants', 'sharable'))
grants = number(grants)
assert(generated <= NOW and seen_in == name and seen + 0 <= grants and (not counter or identity == IDENTITY))
if for_job then
  assert(not counter or exempt)
else
  assert(proved == history or not counter and registered == '0' and not known_request or not counter and by_clock)
  call('HLEN', shared) -- Raises an error if the key isn't a hash.
end
local highest = math.max(counter or 0, epoch * EPOCH_TOKENS)
local token = math.max(highest, floor, counter and 0 or top) + 1
-- The first grant after the tokens jump to a new floor is left to the general script, which works
-- out whether the previous lease is known; see predecessor_across.
assert((by_clock or token <= ceiling) and not (counter and token == floor + 1))

-- Assert that the newest entry of each lease history list is valid, as latest_ended would.
local brief, last = PREFIX .. 'brief:' .. DIGEST, found == 1 and last_in_hist(identity, counter)
local before = last and last.fencing_token == token - 1 and last.lease_id or ''
local row = call('LINDEX', brief, '0')
if row then
  local row_token, acquired, renewed, expires, released, row_ttl, row_life, row_lease, a, b, c, d, e, f, g, h = match(row,
    '^(@N@) (@N@) (@N@) (@N@) (@N@) (@N@) (@N@) (@ID@) (@ID@) (@ID@) (@ID@) (@ID@) (@ID@) (@ID@) (@ID@) (@ID@) {}$')
  assert(math.max(#expires, #released, #row_ttl, #row_life) < 16 and math.max(#row_lease, #a, #b, #c, #d, #e, #f, #g, #h) <= 256
    and not find(row, '..', 1, true) and call('PEXPIRETIME', brief) >= 0)
  row_token, acquired, renewed, expires = row_token + 0, acquired + 0, renewed + 0, expires + 0
  assert(row_token <= counter and acquired <= renewed and renewed < expires and expires <= renewed + row_ttl and expires <= acquired + row_life)
  if row_token == token - 1 then before = row_lease end
end

if not for_job and not counter then
  -- A lock that is in the "idle" set but has no counter has lost its counter, and needs the general
  -- script; see lost_counter. This ZADD adds 0, so it only reads the score.
  assert(not call('ZADD', idle, 'XX', 'INCR', '0', DIGEST))
  -- The client must look the lock up in the registry first and then retry; see prove_counter.
  if not by_clock and asked_under ~= history then return { 'unproved', now, history } end
end

-- If the set of idle locks is full, a new lock replaces the least recently used one; see reclaim.
local room, oldest, oldest_token = for_job and idle_locks - call('ZCARD', idle) or 0, nil, nil
assert(room >= 0)
if for_job and room == 0 and not counter then
  local listed_at, its_identity, its_mark
  oldest, listed_at = unpack(call('ZRANGE', idle, '0', '0', 'WITHSCORES'))
  oldest_token, its_identity, its_mark = usual_fence(PREFIX .. 'fence:' .. oldest, LOCK_PREFIX .. oldest)
  assert(listed_at + 0 < NOW and its_mark == 'jobs' and find(its_identity, CANONICAL) and call('EXISTS', PREFIX .. 'lease:' .. oldest,
    PREFIX .. 'logq:' .. oldest, PREFIX .. 'done:' .. oldest, PREFIX .. 'qtn:' .. oldest) == 0)
  -- Fall back to the general script if reclaiming the oldest lock would change the marker's
  -- "sharable" field; see raise_top.
  if is_unshared(its_identity) then assert(oldest_token <= top) else assert(not sharable) end
  -- A grant on a lock that StarIntel never shares may have to skip reclaiming a lock that StarIntel
  -- could share. Only the general script implements that; see reclaim.
  assert(is_unshared(its_identity) or not is_unshared(IDENTITY))
end
-- Assert that the lock is in the "idle" set if and only if it has a counter, and update its score.
-- The store's Valkey user has no permission for a command that reads one member, so this uses a
-- ZADD that changes nothing if the assertion fails.
assert(not for_job or proved == 'kept' or call('ZADD', idle, counter and 'XX' or 'NX', 'CH', now, DIGEST) == 1)

writing = true
local expires = NOW + math.min(ttl + 0, life + 0)
local fencing_token, expires_at = format('%d', token), format('%d', expires)
grants = format('%d', grants + 1)
proved = for_job and (proved or 'jobs') or 'watched'
if counter then
  call('HSET', fence_key, 'token', fencing_token, 'proved', proved)
else
  call('HSET', fence_key, 'v', '2', 'proved', proved, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'token', fencing_token,
    'hwm', '0', 'hwm_lease', '', 'seq', '0', 'log_bytes', '0', 'created_at', now)
end
local record = { 'record_version', '1', 'lock_key', LOCK_KEY, 'tenant_id', tenant, 'program_id', program,
  'target_namespace', namespace, 'target_id', target, 'actor_name', actor, 'workflow_name', workflow, 'operation_class', class,
  'lease_id', lease_id, 'owner_principal_id', principal, 'owner_client_id', client, 'owner_credential_id', credential,
  'service_instance_id', instance, 'fencing_token', fencing_token, 'acquired_at', now, 'renewed_at', now, 'expires_at', expires_at,
  'ttl_ms', ttl, 'maximum_lifetime_ms', life, 'execution_id', execution, 'job_id', job, 'trace_id', trace, 'request_id', request_id,
  'metadata', metadata, 'state', 'active' }
local kept_until = format('%d', NOW + retention)
call('HSET', lease_key, unpack(record))
call('PEXPIREAT', lease_key, format('%d', math.max(expires + reclamation, for_job and NOW + retention or 0)))
if not for_job then
  call('HSET', evidence, unpack(record))
  call('PEXPIREAT', evidence, kept_until)
  call('HSET', shared, 'v', '1', 'local', lease_id, 'since', history)
  keep(shared, life + CLOCK_MARGIN_MS)
end
call('ZADD', by_owner, '0', DIGEST)
call('ZADD', by_target, '0', DIGEST)
call('ZADD', by_program, '0', DIGEST)
call('HSET', idem, 'op', 'acquire', 'digest', request_digest, 'lease_id', lease_id, 'acquired_at', now, 'expires_at', expires_at)
call('PEXPIREAT', idem, kept_until)
if oldest then
  call('DEL', PREFIX .. 'fence:' .. oldest, PREFIX .. 'hist:' .. oldest, PREFIX .. 'brief:' .. oldest)
  call('ZREM', idle, oldest)
end
if oldest and oldest_token > top then
  call('HSET', KEYS[1], 'grants', grants, 'tokens', format('%d %d %d %d %s', ceiling, floor, oldest_token, voided, reserved))
else
  call('HSET', KEYS[1], 'grants', grants)
end
local packed_record = table.concat({
  '1', LOCK_KEY, tenant, program, namespace, target, actor, workflow, class, lease_id, principal, client, credential, instance,
  fencing_token, now, now, expires_at, ttl, life, execution, job, trace, request_id, metadata, 'active',
}, '\0')
return {
  'lease_acquired', now, 'first', 'active', 'settled', before, history, '3', for_job and 'exempt' or '', format('%d', highest), name,
  grants, '0', format('%d', ceiling), packed_record,
}
