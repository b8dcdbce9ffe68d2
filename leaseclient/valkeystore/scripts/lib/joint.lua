-- How a lease ends that StarIntel knows, too; see starintel.lua.

-- end_for ends a lease for StarIntel's sake and tells everybody who watches. It returns what
-- keeps it from that.
local function end_for(r, fence, state, reason)
  local damage = unretirable(r, fence)
  if damage then return damage end
  retire(r, state, NOW, nil, { ended_by = 'starintel', reason = reason })
  notify(state == 'revoked' and 'revoke' or 'released', r)
  return nil
end

-- hook_ended ends a lease that StarIntel has ended. It reports whether it did, and what is
-- damaged.
local function hook_ended(r, fence)
  local state, damage = ended_there(r)
  if not state then return false, damage end
  return true, end_for(r, fence, state, 'it has ended at StarIntel')
end

-- hook_renew answers the renewal of a lease whose lock StarIntel has granted, too: a sidecar
-- that does not know these keys has acquired it.
local function hook_renew(r, fence)
  local f, damage = other_there(r)
  if f then damage = end_for(r, fence, 'revoked', 'StarIntel has granted the lock, too') end
  if damage then return corrupt(damage) end
  if f then return { 'lease_lost', text(NOW) } end
end

-- as_record returns StarIntel's record in this store's form, or nil and what this store cannot keep
-- of it.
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
  -- StarIntel's ids of jobs, requests and owners are any text. Here a hash stands for such a text.
  for _, name in ipairs(IDENTIFIERS) do
    if r[name] and not identifier(r[name]) then r[name] = 'sha1:' .. redis.sha1hex(r[name]) end
  end
  return judge("StarIntel's record", r, { token = f.fencing_token })
end

-- hook_inspect answers an inspection with the lease by which StarIntel has the lock.
local function hook_inspect()
  local other, damage = other_there(nil)
  if not other then return damage and corrupt(damage) end
  other, damage = as_record(other)
  if damage then return { 'unavailable', text(NOW), damage } end
  return with_record({ 'lease_inspected', text(NOW) }, other)
end

-- hook_find goes to the shard that has the evidence of a lease whose id does not name it.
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
