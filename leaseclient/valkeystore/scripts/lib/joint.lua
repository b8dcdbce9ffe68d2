-- Hooks that end, renew and inspect leases on locks that are shared with StarIntel's lease service.
-- See starintel.lua.

-- end_for ends a lease in this store because of the lock's state in StarIntel, and publishes a
-- notice. It returns a reason if a corrupt key prevents that.
local function end_for(r, fence, state, reason)
  local corruption = unretirable(r, fence)
  if corruption then return corruption end
  retire(r, state, NOW, nil, { ended_by = 'starintel', reason = reason })
  notify(state == 'revoked' and 'revoke' or 'released', r)
  return nil
end

-- only_borrowed reports whether a lease that StarIntel granted has only been borrowed: this store
-- has a record of it, but no process has adopted it and is renewing it.
local function only_borrowed(r) return granted_there(r.lease_id) and redis.pcall('HGET', joint_key(), 'adopter') == '' end

-- follow_there extends this store's record of a borrowed lease, which has no adopter to renew it,
-- but never beyond the lease's expiry in StarIntel. It does nothing until half of the TTL has
-- passed, so most calls don't write.
local function follow_there(r)
  if r.expires_at - NOW > r.ttl_ms / 2 or not only_borrowed(r) then return end
  local f = record_there()
  if not same_there(f, r) then return end
  local expires = math.min(NOW + r.ttl_ms, f.expires_at, r.acquired_at + r.maximum_lifetime_ms)
  if expires <= math.max(NOW, r.expires_at) then return end
  r.renewed_at, r.expires_at = NOW, expires
  redis.call('HSET', lock('lease'), 'renewed_at', text(NOW), 'expires_at', text(expires))
  keep(lock('lease'), expires + DAY_MS - NOW)
  note_there(r.lease_id, f.expires_at)
end

-- hook_ended ends the lease r in this store if StarIntel has ended it, and reports whether that was
-- the case. The second result is a reason if a key is corrupt.
local function hook_ended(r, fence)
  if r then follow_there(r) end
  local state, corruption = ended_there(r)
  if not state then return false, corruption end
  return true, end_for(r, fence, state, 'it has ended at StarIntel')
end

-- hook_renew revokes the lease r and refuses its renewal if StarIntel has granted another lease on
-- the same lock. That can happen if r was acquired by a sidecar that isn't configured with
-- StarIntel's key prefix.
local function hook_renew(r, fence)
  local f, corruption = other_there(r)
  if f then corruption = end_for(r, fence, 'revoked', 'StarIntel has granted the lock, too') end
  if corruption then return corrupt(corruption) end
  if f then return { 'lease_lost', text(NOW) } end
end

-- as_record converts a StarIntel lease record to this store's format. It returns nil and a reason
-- if this store can't represent the record.
local function as_record(f)
  local r = {}
  for _, name in ipairs(FIELDS) do
    local v = f[name]
    if v == nil and type(f.identity) == 'table' then v = f.identity[name] end
    if type(v) == 'number' then v = text(v) end
    if name == 'metadata' and type(v) == 'table' then v = cjson.encode(v) end
    r[name] = type(v) == 'string' and v
  end
  r.lock_key = LOCK_KEY
  -- StarIntel allows any text in job, request and owner IDs. Replace an ID that this store would
  -- consider malformed with its SHA-1 hash.
  for _, name in ipairs(IDENTIFIERS) do
    if r[name] and not identifier(r[name]) then r[name] = 'sha1:' .. redis.sha1hex(r[name]) end
  end
  return validate_record("StarIntel's record", r, { token = f.fencing_token })
end

-- hook_inspect returns an inspection reply with StarIntel's lease if StarIntel holds the lock, and
-- nil if it doesn't.
local function hook_inspect()
  local other, corruption = other_there(nil)
  if not other then return corruption and corrupt(corruption) end
  other, corruption = as_record(other)
  if corruption then return { 'unavailable', text(NOW), corruption } end
  return with_record({ 'lease_inspected', text(NOW) }, other)
end

-- hook_find searches all shards for the record of a lease that was adopted from StarIntel, and
-- points PREFIX at the shard that has it. The search is needed because StarIntel's lease IDs don't
-- contain a shard number.
local function hook_find(lease_id)
  if not granted_there(lease_id) then return end
  for shard = 0, tonumber(SHARDS) - 1 do
    local prefix = string.gsub(PREFIX, ':s%d+}:$', ':s' .. shard .. '}:')
    if redis.call('EXISTS', prefix .. 'lid:' .. lease_id) == 1 then
      PREFIX = prefix
      return
    end
  end
end
