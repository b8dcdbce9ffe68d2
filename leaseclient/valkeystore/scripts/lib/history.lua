-- Ended leases: their evidence, the history of a lock, and the indexes.

-- forget marks the requests that the registry knows and the store has lost, so that they are never
-- granted a second time. It leaves requests that the store knows unchanged. It reports whether it
-- has marked the request "mine".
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

-- Active leases are indexed by owner, by target and by program, each within one tenant and program.
-- An index holds only digests, all with the score 0, so that its order never changes. A listing
-- validates every row against its record.
local function index_part(s) return ' ' .. text(#s) .. ':' .. s end
local function index_of(kind, parts) return PREFIX .. 'ix:' .. redis.sha1hex(kind .. parts) end

-- indexes returns the index keys of a record. A script checks their types before its first write.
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

-- indexes_ok reports whether each index key of a record is absent or a sorted set.
local function indexes_ok(r)
  local owner, target, program = unpack(indexes(r))
  return is(owner, 'zset') and is(target, 'zset') and is(program, 'zset')
end

-- row_of encodes a released lease as a row, with one space between fields. Only the last field
-- may contain spaces.
local function row_of(r, at)
  return text(r.fencing_token) .. ' ' .. text(r.acquired_at) .. ' ' .. text(r.renewed_at) .. ' ' .. text(r.expires_at) .. ' ' .. text(at)
    .. ' ' .. text(r.ttl_ms) .. ' ' .. text(r.maximum_lifetime_ms) .. ' ' .. r.lease_id .. ' ' .. r.owner_principal_id
    .. ' ' .. r.owner_client_id .. ' ' .. r.owner_credential_id .. ' ' .. r.service_instance_id .. ' ' .. r.execution_id
    .. ' ' .. r.job_id .. ' ' .. r.trace_id .. ' ' .. r.request_id .. ' ' .. r.metadata
end

-- parse_row decodes a row into a record whose values are strings. It may raise an error if the
-- identity is corrupt.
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

-- read_evidence reads the evidence key of a lease, with the same results as read_lease. From format
-- 3 on, a released lease may have a short form: the lock key, the identity and a row. That form is
-- returned like a full record with ended_at.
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

-- evidence_of reads and validates the evidence of a lease. It returns nil if there is none, and nil
-- and a reason if it is corrupt or belongs to another lease.
local function evidence_of(lease_id, fence) -- rare
  local key = PREFIX .. 'lid:' .. lease_id
  local r, n = read_evidence(key)
  if not r then return nil, 'evidence: wrong type' end
  if n == 0 then return nil end
  local corruption
  -- Evidence outlives a lock that was reclaimed.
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

-- lacks_evidence reports whether a lease has no evidence key. A job's lease gets that key when it
-- ends, or when a renewal is remembered. Until then its active record is the evidence.
local function lacks_evidence(lease_id) return redis.call('EXISTS', PREFIX .. 'lid:' .. lease_id) == 0 end

-- write_evidence stores a record as the evidence of its lease, for at least "retention"
-- milliseconds. If retention is nil, the evidence expires with the key of the active record.
local function write_evidence(r, retention) -- rare
  local key = PREFIX .. 'lid:' .. r.lease_id
  redis.call('HSET', key, named(r))
  keep(key, retention or redis.call('PEXPIRETIME', lock('lease')) - NOW)
end

-- kept_evidence reads evidence that a remembered result refers to. Unlike in evidence_of, missing
-- evidence is corruption.
local function kept_evidence(lease_id, fence) -- rare
  local r, corruption = evidence_of(lease_id, fence)
  if not r and not corruption then corruption = 'evidence: it is gone' end
  return r, corruption
end

-- notify publishes that a lease was released or revoked. A failure to publish is ignored, because
-- safety does not depend on notices.
local function notify(what, r)
  redis.pcall('PUBLISH', channel('notices'), '1 ' .. what .. ' ' .. LOCK_KEY .. ' ' .. r.lease_id .. ' ' .. text(r.fencing_token))
end

-- The history of a lock is in two lists, each with the latest entry first. "hist" has JSON objects.
-- "brief" has the leases that a sidecar has acquired and released by itself: a row for each.
local MAX_HISTORY = { hist = 100, brief = 20 }
local HISTORY_MS = 30 * DAY_MS

-- history_corruption returns a reason if the key of a history list has the wrong type or no TTL.
-- Otherwise it returns nil and the length.
local function history_corruption(list)
  local key = lock(list)
  local n = redis.pcall('LLEN', key)
  if n ~= 0 and type(n) ~= 'number' then return 'history: wrong type' end
  if n > 0 and not has_ttl(key) then return 'history: it never leaves the store' end
  return nil, n
end

-- parse_object decodes an entry of the list "hist" into a record whose values are strings. It raises
-- an error if the entry is malformed.
local function parse_object(v)
  local r = cjson.decode(v)
  for _, name in ipairs({ 'ended_at', unpack(FIELDS) }) do r[name] = type(r[name]) == 'string' and r[name] end
  for _, name in ipairs({ 'ended_by', 'reason', 'incident_id' }) do assert(r[name] == nil or type(r[name]) == 'string') end
  return r
end

-- history_entry reads one terminal record.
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

-- each_ended calls f for every terminal record of the lock, the latest first, until f returns true.
-- It returns a reason if a record is corrupt or out of order.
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

-- last_ended reads the latest terminal record of one history list, or returns nil if the list is
-- empty.
local function last_ended(list, fence)
  local corruption, n = history_corruption(list)
  if corruption or n == 0 then return nil, corruption end
  return history_entry(list, redis.call('LINDEX', lock(list), 0), fence)
end

-- last_in_hist is last_ended for the fast path, with the identity and the token of the counter. It raises an error for corruption.
local function last_in_hist(identity, token) -- rare
  local last, corruption = last_ended('hist', token and { identity = identity, token = token })
  assert(not corruption)
  return last
end

-- latest_ended reads the latest terminal record of both history lists, or returns nil if both are
-- empty.
local function latest_ended(fence)
  local whole, corruption = last_ended('hist', fence)
  if corruption then return nil, corruption end
  local brief
  brief, corruption = last_ended('brief', fence)
  if corruption then return nil, corruption end
  return whole and (not brief or whole.fencing_token > brief.fencing_token) and whole or brief
end

-- predecessor returns the lease id of the terminal record "ended" if its token is exactly one below
-- that of r. Otherwise it returns ''.
local function predecessor(r, ended)
  return ended and ended.fencing_token == r.fencing_token - 1 and ended.lease_id or ''
end

-- unretirable returns a reason if retire() would write to corrupt evidence, history or indexes.
-- Corrupt keys must stay unchanged for an operator. The second result is true if the lease has no
-- evidence yet.
local function unretirable(r, fence)
  local corruption = history_corruption('hist') or history_corruption('brief')
  if corruption then return corruption end
  local lacks = lacks_evidence(r.lease_id)
  corruption = not lacks and select(2, evidence_of(r.lease_id, fence))
  if corruption then return corruption end
  if not indexes_ok(r) then return 'index: wrong type' end
  return nil, lacks
end

-- take_out deletes the active record, removes it from the indexes, and adds an entry to a history
-- list.
local function take_out(r, list, entry, by)
  if redis.call('LPUSH', lock(list), entry) > MAX_HISTORY[list] then redis.call('LTRIM', lock(list), 0, MAX_HISTORY[list] - 1) end
  redis.call('PEXPIRE', lock(list), HISTORY_MS)
  for _, name in ipairs(indexes(r)) do redis.call('ZREM', name, DIGEST) end
  redis.call('DEL', lock('lease'))
  hook_retire(r, r.state, by)
end

-- retire ends a lease: it stores the terminal state as evidence, and moves the record to the
-- history. The evidence is kept for "retention" milliseconds or, if that is nil, keeps its current
-- expiry. "more" has additional fields for the history entry. If "brief" is set, the entry is a
-- short row.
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

-- shorten_evidence replaces the evidence of a released lease by the short form, which needs a third of the memory.
-- It keeps the evidence for at least "retention" milliseconds.
local function shorten_evidence(key, row, retention) -- rare
  local leaves_at = math.max(redis.call('PEXPIRETIME', key), NOW + retention)
  redis.call('DEL', key)
  redis.call('HSET', key, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'row', row)
  redis.call('PEXPIREAT', key, text(leaves_at))
end

-- retire_job is a cheaper retire for a job's lease that its holder releases, and that has no
-- evidence yet. The caller must set the expiry of the short evidence.
local function retire_job(r)
  local row = row_of(r, NOW)
  r.state = 'released'
  redis.call('HSET', PREFIX .. 'lid:' .. r.lease_id, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'row', row)
  take_out(r, 'brief', row, r.owner_principal_id)
end
