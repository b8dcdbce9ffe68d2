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

-- over_there ends a lease that StarIntel has ended. It reports whether it did, and what is
-- damaged.
local function over_there(r, fence)
  local state, damage = ended_there(r)
  if not state then return false, damage end
  return true, end_for(r, fence, state, 'it has ended at StarIntel')
end

-- taken_there answers the renewal of a lease whose lock StarIntel has granted, too: a sidecar
-- that does not know these keys has acquired it.
local function taken_there(r, fence)
  local f, damage = other_there(r)
  if f then damage = end_for(r, fence, 'revoked', 'StarIntel has granted the lock, too') end
  if damage then return corrupt(damage) end
  if f then return { 'lease_lost', text(NOW) } end
end

-- raw_there returns StarIntel's record in wire order, or nil and what this store cannot keep
-- of it.
local function raw_there(f)
  local r = {}
  for _, name in ipairs(FIELDS) do
    local v = f[name]
    if v == nil and type(f.identity) == 'table' then v = f.identity[name] end
    if type(v) == 'number' then v = text(v) end
    if name == 'metadata' and type(v) == 'table' then v = cjson.encode(v) end
    r[name] = v
  end
  r.lock_key = LOCK_KEY
  -- StarIntel's ids of jobs, requests and owners are any text. Here a hash stands for such a text.
  for _, name in ipairs(IDENTIFIERS) do
    if type(r[name]) == 'string' and not identifier(r[name]) then r[name] = 'sha1:' .. redis.sha1hex(r[name]) end
  end
  local identity = {}
  for i = 3, 9 do identity[#identity + 1] = tostring(r[FIELDS[i]]) end
  local damage
  r, damage = judge("StarIntel's record", r, { identity = '["' .. table.concat(identity, '","') .. '"]', token = f.fencing_token })
  return r and r.raw, damage
end

-- find_there goes to the shard that has the evidence of a lease whose id does not name it.
local function find_there(lease_id)
  for shard = 0, tonumber(SHARDS) - 1 do
    local prefix = string.gsub(PREFIX, ':s%d+}:$', ':s' .. shard .. '}:')
    if redis.call('EXISTS', prefix .. 'lid:' .. lease_id) == 1 then
      PREFIX = prefix
      return
    end
  end
end
