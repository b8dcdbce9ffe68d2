-- Ending and inspecting leases that StarIntel knows too. See starintel.lua.

-- end_for ends a lease because of its state in StarIntel, and publishes a notice. It returns a
-- reason if corruption prevents that.
local function end_for(r, fence, state, reason)
  local corruption = unretirable(r, fence)
  if corruption then return corruption end
  retire(r, state, NOW, nil, { ended_by = 'starintel', reason = reason })
  notify(state == 'revoked' and 'revoke' or 'released', r)
  return nil
end

-- only_borrowed reports whether a lease of StarIntel has a record here, but no adopter.
local function only_borrowed(r) return granted_there(r.lease_id) and redis.pcall('HGET', joint_key(), 'adopter') == '' end

-- follow_there extends a lease that is only borrowed towards StarIntel's expiry, because nobody renews it
-- here. It waits for half of the TTL, so that most calls write nothing.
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

-- hook_ended ends a lease here if StarIntel has ended it. It returns whether StarIntel has, and a
-- reason if a key is corrupt.
local function hook_ended(r, fence)
  if r then follow_there(r) end
  local state, corruption = ended_there(r)
  if not state then return false, corruption end
  return true, end_for(r, fence, state, 'it has ended at StarIntel')
end

-- hook_renew revokes the lease and refuses its renewal if StarIntel has granted the same lock.
-- That can happen if a sidecar without the StarIntel prefix acquired the lease.
local function hook_renew(r, fence)
  local f, corruption = other_there(r)
  if f then corruption = end_for(r, fence, 'revoked', 'StarIntel has granted the lock, too') end
  if corruption then return corrupt(corruption) end
  if f then return { 'lease_lost', text(NOW) } end
end

-- as_record converts StarIntel's record to this store's form. It returns nil and a reason if this
-- store cannot represent the record.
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
  -- StarIntel allows any text in the ids of jobs, requests and owners. Replace an id that is
  -- invalid here with its hash.
  for _, name in ipairs(IDENTIFIERS) do
    if r[name] and not identifier(r[name]) then r[name] = 'sha1:' .. redis.sha1hex(r[name]) end
  end
  return validate_record("StarIntel's record", r, { token = f.fencing_token })
end

-- hook_inspect replies to an inspection with StarIntel's lease, if StarIntel holds the lock.
local function hook_inspect()
  local other, corruption = other_there(nil)
  if not other then return corruption and corrupt(corruption) end
  other, corruption = as_record(other)
  if corruption then return { 'unavailable', text(NOW), corruption } end
  return with_record({ 'lease_inspected', text(NOW) }, other)
end

-- hook_find switches PREFIX to the shard that has the evidence of an adopted lease. StarIntel's
-- lease ids do not name a shard.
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
