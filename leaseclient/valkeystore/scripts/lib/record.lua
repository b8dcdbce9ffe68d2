-- Reading, validating and encoding a lock's records: the counter record (the key "fence"), which
-- holds the fencing token counter, and the lease records, which several keys contain.

-- CANONICAL matches an encoded identity: a JSON array of seven non-empty strings, none of which
-- contains a quotation mark.
local CANONICAL = '^%["[^"]+","[^"]+","[^"]+","[^"]+","[^"]+","[^"]+","[^"]+"%]$'

-- load_fence reads and validates the lock's counter record. The record holds the last fencing token
-- granted, the highest token that has committed (the high-water mark, "hwm"), and the commit log's
-- last position and size. load_fence returns nil if the record doesn't exist, and nil and a reason
-- if it is corrupt. If "canonical" is given, the stored identity must equal it.
local function load_fence(canonical)
  local key = lock('fence')
  local v, n = fields(key, 'v', 'lock_key', 'identity', 'token', 'hwm', 'hwm_lease', 'seq', 'log_bytes', 'created_at', 'proved')
  if not n then return nil, 'fence: wrong type' end
  if n == 0 then return nil end
  local version, lock_key, identity, token, hwm, hwm_lease, seq, log_bytes, created_at, proved = unpack(v)
  local f = {
    identity = identity, token = number(token), hwm_lease = hwm_lease, seq = number(seq),
    log_bytes = number(log_bytes), proved = proved,
  }
  f.hwm = hwm == token and f.token or number(hwm)
  if n ~= 10 or version ~= '2' then return nil, 'fence: unknown version or fields' end
  if lock_key ~= LOCK_KEY then return nil, 'fence: another lock key' end
  if not f.identity or (canonical and f.identity ~= canonical) or (not canonical and not string.match(f.identity, CANONICAL)) then
    return nil, 'fence: another identity'
  end
  if not f.token or not f.hwm or not f.seq or not f.log_bytes or not number(created_at) or not f.hwm_lease then
    return nil, 'fence: a number is missing or malformed'
  end
  if f.proved ~= '' and f.proved ~= 'jobs' and f.proved ~= 'kept' and f.proved ~= 'watched' and not digest(f.proved, 40) then return nil, 'fence: what it was proved under is malformed' end
  if f.token == 0 or f.hwm > f.token then return nil, 'fence: the high-water mark is above the counter' end
  if (f.hwm == 0) ~= (f.hwm_lease == '') then return nil, 'fence: the high-water mark has no lease' end
  if f.hwm > 0 and not identifier(f.hwm_lease) then return nil, 'fence: the lease of the high-water mark is malformed' end
  -- The counter record must not have a TTL. If it expired, the lock's fencing tokens would start
  -- over.
  if has_ttl(key) then return nil, 'fence: it would leave the store' end
  return f
end

-- NUMBERS is the set of numeric fields in a lease record. All other fields in FIELDS are strings.
local NUMBERS = { fencing_token = true, acquired_at = true, renewed_at = true, expires_at = true, ttl_ms = true, maximum_lifetime_ms = true }
local COMPONENTS = { 'tenant_id', 'program_id', 'target_namespace', 'target_id', 'actor_name', 'workflow_name', 'operation_class' }
local IDENTIFIERS = {
  'lease_id', 'owner_principal_id', 'owner_client_id', 'owner_credential_id', 'service_instance_id', 'execution_id',
  'job_id', 'trace_id', 'request_id',
}

-- read_lease reads a lease record from a hash without validating it. It returns the record and the
-- number of fields in the hash, or nil if the key has another type.
local function read_lease(key)
  local v, n = fields(key, unpack(FIELDS))
  if not v then return n and {}, n end
  return {
    record_version = v[1], lock_key = v[2], tenant_id = v[3], program_id = v[4], target_namespace = v[5], target_id = v[6],
    actor_name = v[7], workflow_name = v[8], operation_class = v[9], lease_id = v[10], owner_principal_id = v[11],
    owner_client_id = v[12], owner_credential_id = v[13], service_instance_id = v[14], fencing_token = v[15],
    acquired_at = v[16], renewed_at = v[17], expires_at = v[18], ttl_ms = v[19], maximum_lifetime_ms = v[20], execution_id = v[21],
    job_id = v[22], trace_id = v[23], request_id = v[24], metadata = v[25], state = v[26],
  }, n
end

-- named returns a lease record as alternating field names and values, for use as HSET arguments.
local function named(r)
  return 'record_version', r.record_version, 'lock_key', r.lock_key, 'tenant_id', r.tenant_id, 'program_id', r.program_id,
    'target_namespace', r.target_namespace, 'target_id', r.target_id, 'actor_name', r.actor_name, 'workflow_name', r.workflow_name,
    'operation_class', r.operation_class, 'lease_id', r.lease_id, 'owner_principal_id', r.owner_principal_id,
    'owner_client_id', r.owner_client_id, 'owner_credential_id', r.owner_credential_id, 'service_instance_id', r.service_instance_id,
    'fencing_token', text(r.fencing_token), 'acquired_at', text(r.acquired_at), 'renewed_at', text(r.renewed_at),
    'expires_at', text(r.expires_at), 'ttl_ms', text(r.ttl_ms), 'maximum_lifetime_ms', text(r.maximum_lifetime_ms),
    'execution_id', r.execution_id, 'job_id', r.job_id, 'trace_id', r.trace_id, 'request_id', r.request_id, 'metadata', r.metadata,
    'state', r.state
end

-- with_record appends the values of the lease record r to the list "out", as strings in the order
-- of FIELDS, and returns the list.
local function with_record(out, r)
  local n, first_number, last_number = #out, 15, 20
  for i = 1, #FIELDS do out[n + i] = r[FIELDS[i]] end
  for i = n + first_number, n + last_number do out[i] = text(out[i]) end
  return out
end

-- packed joins the values of a lease record into one string, which is cheaper to send than a list.
-- The separator is NUL, which no valid value contains. For an active lease, this string is also the
-- receipt that the client sends back in later calls; see fast/steps/lease.lua.
local function packed(r) return table.concat(with_record({}, r), '\0') end

-- identity_of encodes the identity in a lease record as the same JSON array that the client
-- produces. Valid components contain no characters that need escaping.
local function identity_of(r)
  return '["' .. r.tenant_id .. '","' .. r.program_id .. '","' .. r.target_namespace .. '","' .. r.target_id .. '","' .. r.actor_name
    .. '","' .. r.workflow_name .. '","' .. r.operation_class .. '"]'
end

-- set_identity decodes a canonical identity into the seven identity fields of the lease record r.
-- It is the inverse of identity_of.
local function set_identity(r, canonical)
  r.tenant_id, r.program_id, r.target_namespace, r.target_id, r.actor_name, r.workflow_name, r.operation_class = unpack(cjson.decode(canonical))
end

-- malformed returns a description of a missing or malformed field in a lease record, or nil if it
-- finds none.
local function malformed(r) -- rare
  for _, name in ipairs(FIELDS) do
    if not r[name] then return name .. ' is missing' end
  end
  for _, name in ipairs(IDENTIFIERS) do
    if not identifier(r[name]) then return name .. ' is malformed' end
  end
  for name in pairs(NUMBERS) do
    if not number(r[name]) then return name .. ' is not a number' end
  end
end

-- plainly_whole is a fast check that a lease record is well formed, using a single pattern match.
-- If it returns true, the slower function "malformed" would find nothing wrong. It raises an error
-- if certain fields are missing, so call it with pcall. It caches the last valid input, because a
-- lease's active record and its per-ID record usually contain the same values.
local LAST_WHOLE = nil
local function plainly_whole(r)
  local lease, principal, client, credential = r.lease_id, r.owner_principal_id, r.owner_client_id, r.owner_credential_id
  local instance, execution, job, trace, request = r.service_instance_id, r.execution_id, r.job_id, r.trace_id, r.request_id
  local all = lease .. ' ' .. principal .. ' ' .. client .. ' ' .. credential .. ' ' .. instance .. ' ' .. execution .. ' ' .. job
    .. ' ' .. trace .. ' ' .. request .. ' ' .. r.fencing_token .. ' ' .. r.acquired_at .. ' ' .. r.renewed_at .. ' ' .. r.expires_at
    .. ' ' .. r.ttl_ms .. ' ' .. r.maximum_lifetime_ms
  if all ~= LAST_WHOLE then
    if not string.find(all, '^@ID@ @ID@ @ID@ @ID@ @ID@ @ID@ @ID@ @ID@ @ID@ @N@ @N@ @N@ @N@ @N@ @N@$') or string.find(all, '..', 1, true)
      or math.max(#lease, #principal, #client, #credential, #instance, #execution, #job, #trace, #request) > 256
      or math.max(#r.acquired_at, #r.renewed_at, #r.expires_at, #r.ttl_ms, #r.maximum_lifetime_ms) > 15
      or r.fencing_token + 0 > MAX_NUMBER then
      return false
    end
    LAST_WHOLE = all
  end
  return r.record_version and r.lock_key and r.tenant_id and r.program_id and r.target_namespace and r.target_id and r.actor_name
    and r.workflow_name and r.operation_class and r.metadata and r.state
end

-- validate_record validates a stored lease record in any state against the counter record "fence",
-- and converts its numeric fields to numbers. It returns the record, or nil and a reason if the
-- record is corrupt or belongs to another lock.
local function validate_record(what, r, fence)
  local looked, whole = pcall(plainly_whole, r)
  local flaw = not (looked and whole) and malformed(r)
  if flaw then return nil, what .. ': ' .. flaw end
  if not fence then return nil, what .. ': there is no counter' end
  if r.record_version ~= '1' then return nil, what .. ': unknown record version' end
  if r.lock_key ~= LOCK_KEY then return nil, what .. ': another lock key' end
  if fence.identity and fence.identity ~= identity_of(r) then return nil, what .. ': another identity' end
  if not object(r.metadata) then return nil, what .. ': metadata is malformed' end
  r.fencing_token, r.ttl_ms, r.maximum_lifetime_ms = r.fencing_token + 0, r.ttl_ms + 0, r.maximum_lifetime_ms + 0
  r.acquired_at, r.renewed_at, r.expires_at = r.acquired_at + 0, r.renewed_at + 0, r.expires_at + 0
  if r.renewed_at < r.acquired_at or r.expires_at <= r.renewed_at or r.ttl_ms == 0
    or r.expires_at > r.acquired_at + r.maximum_lifetime_ms or r.expires_at > r.renewed_at + r.ttl_ms then
    return nil, what .. ': its times contradict each other'
  end
  if r.fencing_token == 0 or r.fencing_token > fence.token then return nil, what .. ': its token is not below the counter' end
  return r
end
