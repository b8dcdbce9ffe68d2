-- Ending leases, and the records that are involved:
--   * The per-ID record ("lid:<lease ID>", called evidence in the code) is a copy of the lease
--     record that outlives the lease and stores its final state.
--   * The lease history of a lock lists its ended leases.
--   * The indexes list the locks that have an active lease.

-- forget writes a tombstone for each request that the registry has recorded but Valkey has lost, so
-- that a retry of the request can't be granted a second lease. Requests that still have an
-- idempotency record are left unchanged. It reports whether it wrote a tombstone for the request
-- "mine".
local function forget(names, ms, mine)
  local hit = false
  for _, name in ipairs(names) do
    local key = PREFIX .. 'idem:' .. name
    if redis.call('EXISTS', key) == 0 then
      redis.call('HSET', key, 'op', 'forgotten')
      keep(key, ms)
      hit = hit or name == mine
    end
  end
  return hit
end

-- index_part encodes one component of an index key's name. Active leases are indexed by owner, by
-- target and by program, always within one tenant and program. An index is a sorted set of lock
-- digests that all have score 0, so its order is stable. A listing validates each row against the
-- lease record.
local function index_part(s) return ' ' .. text(#s) .. ':' .. s end
local function index_of(kind, parts) return PREFIX .. 'ix:' .. redis.sha1hex(kind .. parts) end

-- indexes returns the names of the three index keys for a lease record. A script must check their
-- types with indexes_ok before its first write.
local INDEXES = {}
local function indexes(r)
  if not INDEXES[r] then
    local program = index_part(r.tenant_id) .. index_part(r.program_id)
    INDEXES[r] = {
      index_of('owner', program .. index_part(r.owner_principal_id)),
      index_of('target', program .. index_part(r.target_namespace) .. index_part(r.target_id)),
      index_of('program', program),
    }
  end
  return INDEXES[r]
end

-- indexes_ok reports whether each of a lease record's index keys is either absent or a sorted set.
local function indexes_ok(r)
  local owner, target, program = unpack(indexes(r))
  return is(owner, 'zset') and is(target, 'zset') and is(program, 'zset')
end

-- row_of encodes a lease that was released at time "at" as a compact row of space-separated fields.
-- Only the last field, the metadata, may contain spaces.
local function row_of(r, at)
  return text(r.fencing_token) .. ' ' .. text(r.acquired_at) .. ' ' .. text(r.renewed_at) .. ' ' .. text(r.expires_at) .. ' ' .. text(at)
    .. ' ' .. text(r.ttl_ms) .. ' ' .. text(r.maximum_lifetime_ms) .. ' ' .. r.lease_id .. ' ' .. r.owner_principal_id
    .. ' ' .. r.owner_client_id .. ' ' .. r.owner_credential_id .. ' ' .. r.service_instance_id .. ' ' .. r.execution_id
    .. ' ' .. r.job_id .. ' ' .. r.trace_id .. ' ' .. r.request_id .. ' ' .. r.metadata
end

-- parse_row decodes a row from row_of into a lease record, leaving the numbers as strings. It may
-- raise an error if the identity is corrupt.
local function parse_row(row, identity)
  local token, acquired, renewed, expires, ended, ttl, life, lease, principal, client, credential, instance, execution, job, trace,
    request, metadata = string.match(row, '^(%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (%S+) (.*)$')
  local r = {
    record_version = '1', lock_key = LOCK_KEY, lease_id = lease, owner_principal_id = principal, owner_client_id = client,
    owner_credential_id = credential, service_instance_id = instance, fencing_token = token, acquired_at = acquired, renewed_at = renewed,
    expires_at = expires, ttl_ms = ttl, maximum_lifetime_ms = life, execution_id = execution, job_id = job, trace_id = trace,
    request_id = request, metadata = metadata, state = 'released', ended_at = ended, ended_by = principal, in_row = true,
  }
  set_identity(r, identity)
  return r
end

-- read_evidence reads the record that is stored under a lease's ID, and returns the same results as
-- read_lease. From format 3 on, a released lease may be stored in a short form with only the lock
-- key, the identity and a row from row_of. read_evidence expands that form into a full record with
-- ended_at.
local function read_evidence(key)
  local v, n = fields(key, 'lock_key', 'identity', 'row', 'ended_at')
  local lock_key, identity, row, ended_at = unpack(v or {})
  if n == 3 and identity and row and string.find(identity, CANONICAL) then
    local ok, r = pcall(parse_row, row, identity)
    if not ok then return {}, n end
    r.lock_key = lock_key
    return r, #FIELDS + 1
  end
  local r = read_lease(key)
  if r then r.ended_at = ended_at end
  return r, n
end

-- evidence_of reads and validates the record that is stored under a lease's ID. It returns nil if
-- there is none, and nil and a reason if the record is corrupt or belongs to another lease.
local function evidence_of(lease_id, fence) -- rare
  local key = PREFIX .. 'lid:' .. lease_id
  local r, n = read_evidence(key)
  if not r then return nil, 'evidence: wrong type' end
  if n == 0 then return nil end
  local corruption
  -- The record can outlive the counter of a reclaimed lock. In that case, validate its token
  -- against the highest token that a reclaimed lock can have had.
  local reclaimed = math.max(RECLAIMED, FLOOR)
  r, corruption = validate_record('evidence', r, fence or (reclaimed > 0 and { token = reclaimed }))
  if corruption then return nil, corruption end
  if r.lease_id ~= lease_id then return nil, 'evidence: another lease' end
  if r.state == 'active' then
    if n ~= #FIELDS then return nil, 'evidence: unknown fields' end
  elseif r.state == 'expired' or r.state == 'released' or r.state == 'revoked' then
    if n ~= #FIELDS + 1 or not number(r.ended_at) then return nil, 'evidence: its end is missing or malformed' end
  else
    return nil, 'evidence: unknown state'
  end
  if not has_ttl(key) then return nil, 'evidence: it never leaves the store' end
  return r
end

-- lacks_evidence reports whether no record is stored under a lease's ID. For a per-job lease, that
-- record is only written when the lease ends or when the result of a renewal is stored. Until then,
-- the lock's active lease record is used in its place.
local function lacks_evidence(lease_id) return redis.call('EXISTS', PREFIX .. 'lid:' .. lease_id) == 0 end

-- write_evidence stores a lease record under its lease ID, for at least "retention" milliseconds.
-- If retention is nil, the copy expires together with the active lease record.
local function write_evidence(r, retention) -- rare
  local key = PREFIX .. 'lid:' .. r.lease_id
  redis.call('HSET', key, named(r))
  keep(key, retention or redis.call('PEXPIRETIME', lock('lease')) - NOW)
end

-- kept_evidence reads the record under a lease's ID when that record must exist, for example
-- because an idempotency record refers to it. Unlike evidence_of, it reports a missing record as
-- corruption.
local function kept_evidence(lease_id, fence) -- rare
  local r, corruption = evidence_of(lease_id, fence)
  if not r and not corruption then corruption = 'evidence: it is gone' end
  return r, corruption
end

-- notify publishes a notice that a lease was released or revoked. It ignores a failure to publish,
-- because safety doesn't depend on notices.
local function notify(what, r)
  redis.pcall('PUBLISH', channel('notices'), '1 ' .. what .. ' ' .. LOCK_KEY .. ' ' .. r.lease_id .. ' ' .. text(r.fencing_token))
end

-- MAX_HISTORY limits the two lists that make up a lock's lease history, both ordered newest first.
-- "brief" has compact rows for per-job leases that a sidecar acquired and released itself. "hist"
-- has JSON objects for all other ended leases.
local MAX_HISTORY = { hist = 100, brief = 20 }
local HISTORY_MS = 30 * DAY_MS

-- history_corruption returns a reason if a lease history list has the wrong type or has no TTL.
-- Otherwise it returns nil and the length of the list.
local function history_corruption(list)
  local key = lock(list)
  local n = redis.pcall('LLEN', key)
  if n ~= 0 and type(n) ~= 'number' then return 'history: wrong type' end
  if n > 0 and not has_ttl(key) then return 'history: it never leaves the store' end
  return nil, n
end

-- parse_object decodes a JSON entry of the "hist" list into a lease record, leaving the numbers as
-- strings. It raises an error if the entry is malformed.
local function parse_object(v)
  local r = cjson.decode(v)
  for _, name in ipairs({ 'ended_at', unpack(FIELDS) }) do r[name] = type(r[name]) == 'string' and r[name] end
  for _, name in ipairs({ 'ended_by', 'reason', 'incident_id' }) do assert(r[name] == nil or type(r[name]) == 'string') end
  return r
end

-- history_entry decodes and validates one entry of a lease history list. It returns the record of
-- the ended lease, or nil and a reason if the entry is corrupt.
local function history_entry(list, v, fence)
  if not fence then return nil, 'history: there is no counter' end
  local ok, r = pcall(list == 'brief' and parse_row or parse_object, v, fence.identity)
  if not ok then return nil, 'history: an entry is malformed' end
  local corruption
  r, corruption = validate_record('history', r, fence)
  if corruption then return nil, corruption end
  if r.state ~= 'expired' and r.state ~= 'released' and r.state ~= 'revoked' then return nil, 'history: unknown state' end
  if not number(r.ended_at) then return nil, 'history: ended_at is not a number' end
  return r
end

-- each_ended calls f for each ended lease in the lock's two history lists, newest first, until f
-- returns true. It returns a reason if an entry is corrupt or out of order.
local function each_ended(fence, f)
  local corruption = history_corruption('hist') or history_corruption('brief')
  if corruption then return corruption end
  local function reader(list)
    local all, i = redis.call('LRANGE', lock(list), 0, -1), 0
    return function()
      local entry
      i = i + 1
      if all[i] and not corruption then entry, corruption = history_entry(list, all[i], fence) end
      return entry
    end
  end
  local next_whole, next_brief = reader('hist'), reader('brief')
  local whole, brief, last = next_whole(), next_brief(), nil
  while (whole or brief) and not corruption do
    local entry = whole and (not brief or whole.fencing_token > brief.fencing_token) and whole or brief
    if last and entry.fencing_token >= last then return 'history: its entries are not in the order of their tokens' end
    last = entry.fencing_token
    if f(entry) then return nil end
    if entry == whole then whole = next_whole() else brief = next_brief() end
  end
  return corruption
end

-- last_ended returns the most recently ended lease in one of the lock's history lists, or nil if
-- the list is empty. The second result is a reason if the list is corrupt.
local function last_ended(list, fence)
  local corruption, n = history_corruption(list)
  if corruption or n == 0 then return nil, corruption end
  return history_entry(list, redis.call('LINDEX', lock(list), 0), fence)
end

-- last_in_hist returns the most recently ended lease in the "hist" list, for use by the fast path.
-- Unlike last_ended, it takes the counter's identity and token as separate values, and it raises an
-- error if the list is corrupt.
local function last_in_hist(identity, token) -- rare
  local last, corruption = last_ended('hist', token and { identity = identity, token = token })
  assert(not corruption)
  return last
end

-- latest_ended returns the lock's most recently ended lease across both history lists, or nil if
-- both are empty. The second result is a reason if a list is corrupt.
local function latest_ended(fence)
  local whole, corruption = last_ended('hist', fence)
  if corruption then return nil, corruption end
  local brief
  brief, corruption = last_ended('brief', fence)
  if corruption then return nil, corruption end
  return whole and (not brief or whole.fencing_token > brief.fencing_token) and whole or brief
end

-- predecessor returns the ID of the lease "ended" if it directly preceded the lease r, meaning that
-- its token is exactly one lower. Otherwise it returns ''.
local function predecessor(r, ended)
  return ended and ended.fencing_token == r.fencing_token - 1 and ended.lease_id or ''
end

-- unretirable returns a reason if retiring the lease r would write to a corrupt key: the record
-- under its lease ID, a history list or an index. Corrupt keys must stay unchanged so that an
-- operator can inspect them. Otherwise it returns nil, and true if no record is stored under the
-- lease ID yet.
local function unretirable(r, fence)
  local corruption = history_corruption('hist') or history_corruption('brief')
  if corruption then return corruption end
  local lacks = lacks_evidence(r.lease_id)
  corruption = not lacks and select(2, evidence_of(r.lease_id, fence))
  if corruption then return corruption end
  if not indexes_ok(r) then return 'index: wrong type' end
  return nil, lacks
end

-- take_out deletes the lock's active lease record, removes the lock from the indexes, and adds
-- "entry" to the given lease history list.
local function take_out(r, list, entry, by)
  if redis.call('LPUSH', lock(list), entry) > MAX_HISTORY[list] then redis.call('LTRIM', lock(list), 0, MAX_HISTORY[list] - 1) end
  redis.call('PEXPIRE', lock(list), HISTORY_MS)
  for _, name in ipairs(indexes(r)) do redis.call('ZREM', name, DIGEST) end
  redis.call('DEL', lock('lease'))
  hook_retire(r, r.state, by)
end

-- retire ends a lease. It stores the final state under the lease ID, and moves the active record to
-- the lock's lease history. The record under the lease ID is retained for at least "retention"
-- milliseconds. If retention is nil, an existing record keeps its expiry. "more" holds extra fields
-- for the history entry. If "brief" is set, the entry is a compact row instead of a JSON object.
local function retire(r, state, at, retention, more, brief) -- rare
  local key, entry = PREFIX .. 'lid:' .. r.lease_id, more or {}
  r.state, entry.ended_at = state, text(at)
  local first = lacks_evidence(r.lease_id)
  redis.call('HSET', key, 'ended_at', entry.ended_at, named(r))
  if first then keep(key, redis.call('PEXPIRETIME', lock('lease')) - NOW) end
  if retention or first then keep(key, retention or DAY_MS) end
  if brief then return take_out(r, 'brief', row_of(r, at), entry.ended_by) end
  for i, v in ipairs(with_record({}, r)) do entry[FIELDS[i]] = v end
  take_out(r, 'hist', cjson.encode(entry), entry.ended_by)
end

-- shorten_evidence replaces the record under a released lease's ID with the short form, which needs
-- a third of the memory. The record is retained for at least "retention" milliseconds.
local function shorten_evidence(key, row, retention) -- rare
  local leaves_at = math.max(redis.call('PEXPIRETIME', key), NOW + retention)
  redis.call('DEL', key)
  redis.call('HSET', key, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'row', row)
  redis.call('PEXPIREAT', key, text(leaves_at))
end

-- retire_job is a cheaper version of retire, for a per-job lease that its holder releases and that
-- has no record under its lease ID yet. It writes that record in the short form, and the caller
-- must then set the record's expiry.
local function retire_job(r)
  local row = row_of(r, NOW)
  r.state = 'released'
  redis.call('HSET', PREFIX .. 'lid:' .. r.lease_id, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'row', row)
  take_out(r, 'brief', row, r.owner_principal_id)
end
