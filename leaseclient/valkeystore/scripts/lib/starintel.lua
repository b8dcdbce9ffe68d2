-- The lock in the keys of StarIntel's own lease service. In names and comments, "there" means
-- those keys, and "here" this store's. Only a store with the StarIntel prefix links these
-- definitions. Together with joint.lua they replace hooks.lua.
--
-- A lease that this store grants is copied to StarIntel, and is lost if the copy disappears
-- before its expiry. A lease that StarIntel has granted keeps its id and its token when it is
-- adopted. If a key of StarIntel is corrupt, the script refuses and leaves the key unchanged.

-- MAX_THERE is the highest fencing token that StarIntel's scripts write without rounding it.
local STARINTEL, MAX_THERE = '@STARINTEL@', 99999999999999

-- key_there names a key of StarIntel's for this lock.
local function key_there(name) return STARINTEL .. ':{' .. digest_there() .. '}:' .. name end

-- joint_key names the hash in which this store notes the lease that it last wrote to
-- StarIntel.
local function joint_key() return PREFIX .. 'joint:' .. digest_there() end

-- granted_there reports whether StarIntel has granted a lease. This store's lease ids begin
-- with their shard.
local function granted_there(lease_id) return not string.find(lease_id, '^lease_%x%x%x_') end

-- get_there reads a string key of StarIntel. It returns false if the key is missing, and nil
-- if it has another type.
local function get_there(name)
  local value = redis.pcall('GET', key_there(name))
  if type(value) ~= 'table' then return value end
  if string.find(value.err, 'WRONGTYPE', 1, true) then return nil end
  error(value)
end

-- validate_there reads and validates StarIntel's lease record. It returns nil if the record is
-- missing or has expired, and nil and a reason if it is corrupt.
local function validate_there()
  local value = get_there('lease')
  if value == false then return nil end
  if not value then return nil, 'wrong type' end
  if not has_ttl(key_there('lease')) then return nil, 'it has no time to live' end
  local ok, r = pcall(cjson.decode, value)
  if not ok or type(r) ~= 'table' then return nil, 'it is no JSON object' end
  if r.record_version ~= 1 then return nil, 'unknown record version' end
  if r.lock_key ~= LOCK_PREFIX .. digest_there() then return nil, 'another lock key' end
  if type(r.lease_id) ~= 'string' or r.lease_id == '' then return nil, 'lease_id is malformed' end
  if r.state ~= 'active' then return nil, 'not in state active' end
  for name in pairs(NUMBERS) do
    local n = r[name]
    if type(n) ~= 'number' or n < 0 or n > MAX_NUMBER or n % 1 ~= 0 then return nil, name .. ' is not a number' end
  end
  if r.expires_at <= NOW then return nil end
  return r
end

-- record_there is validate_there, cached for each lock.
local READ_THERE = {}
local function record_there()
  local known = READ_THERE[DIGEST]
  if not known then
    local r, corruption = validate_there()
    known = { r, corruption and "StarIntel's record: " .. corruption }
    READ_THERE[DIGEST] = known
  end
  return known[1], known[2]
end

-- counter_there reads StarIntel's counter, which is 0 if it is missing. It returns nil and a
-- reason if the counter is corrupt.
local function counter_there()
  local value = get_there('fence')
  if value == false then return 0 end
  local n = type(value) == 'string' and number(value)
  if not n then return nil, "StarIntel's counter: it is no number" end
  if has_ttl(key_there('fence')) then return nil, "StarIntel's counter: it would leave the store" end
  return n
end

-- written_there returns the id and the expiry of the lease that this store last wrote to
-- StarIntel.
local function written_there()
  if not is(joint_key(), 'hash') then return nil, nil, 'joint: wrong type' end
  local lease_id, stands = unpack(redis.call('HMGET', joint_key(), 'lease_id', 'until'))
  if not lease_id then return nil end
  if not number(stands) then return nil, nil, 'joint: its end is malformed' end
  return lease_id, number(stands)
end

-- note_there records that a lease is in StarIntel's keys until "expires".
local function note_there(lease_id, expires)
  redis.call('HSET', joint_key(), 'lease_id', lease_id, 'until', text(expires))
  redis.call('PEXPIREAT', joint_key(), text(expires + DAY_MS))
  -- The field "starintel" of the first marker keeps stores without the prefix from taking tokens from the clock.
  local first = string.gsub(KEYS[1], ':s%d+}:marker$', ':s0}:marker')
  local marker = redis.pcall('HMGET', first, 'version', 'starintel')
  if marker[1] and not marker[2] then redis.call('HSET', first, 'starintel', '1') end
end

-- same_there reports whether StarIntel's record is of exactly this lease.
local function same_there(f, r) return f ~= nil and f.lease_id == r.lease_id and f.fencing_token == r.fencing_token end

-- hook_raise raises StarIntel's counter to a token of this store, so that StarIntel's next
-- token is higher.
local function hook_raise(token)
  local c = counter_there()
  if c and c < token and token <= MAX_THERE then redis.call('SET', key_there('fence'), text(token)) end
end

-- hook_write copies a lease to StarIntel, in StarIntel's format and with this store's expiry.
-- An adopted lease keeps StarIntel's strings and TTL, and StarIntel's expiry if that is later.
local function hook_write(r)
  local expires, f = r.expires_at, record_there()
  local adopted = same_there(f, r) and granted_there(r.lease_id)
  if adopted then expires = math.max(expires, f.expires_at) end
  local identity, parts = {}, {}
  for i, name in ipairs(COMPONENTS) do identity[i] = '"' .. name .. '":' .. cjson.encode(r[name]) end
  -- Version, lock key and components are the first fields.
  for i = 3 + #COMPONENTS, #FIELDS do
    local name = FIELDS[i]
    local v = NUMBERS[name] and text(r[name]) or r[name]
    if name == 'expires_at' then v = text(expires) end
    if name == 'ttl_ms' and adopted then v = text(f.ttl_ms) end
    if not NUMBERS[name] and name ~= 'metadata' then v = cjson.encode(adopted and f[name] or v) end
    parts[#parts + 1] = '"' .. name .. '":' .. v
  end
  redis.call('SET', key_there('lease'), '{"record_version":1,"lock_key":' .. cjson.encode(LOCK_PREFIX .. digest_there()) .. ',"identity":{' .. table.concat(identity, ',')
    .. '},' .. table.concat(parts, ',') .. '}', 'PX', text(expires - NOW))
  note_there(r.lease_id, expires)
  hook_raise(r.fencing_token)
end

-- other_there returns StarIntel's lease on the lock, unless it is the lease r. It ignores the
-- leftover copy of a lease that a sidecar without the StarIntel prefix has ended. The second
-- result is a reason if a key is corrupt.
local function other_there(r)
  local f, corruption = record_there()
  if corruption or not f or (r and same_there(f, r)) then return nil, corruption end
  local mine, _, fault = written_there()
  if fault or (mine == f.lease_id and not granted_there(mine)) then return nil, fault end
  return f
end

-- hook_acquire returns a conflict while StarIntel holds the lock, unless the acquisition
-- replaces exactly that lease, by id and token.
local function hook_acquire(replaces)
  local f, corruption = other_there(nil)
  if corruption then return corrupt(corruption) end
  if f and not (granted_there(f.lease_id) and replaces == f.lease_id .. ' ' .. text(f.fencing_token)) then
    return { 'lease_conflict', text(NOW) }
  end
end

-- hook_counter returns the higher of this store's counter and StarIntel's. The second result
-- is a refusal if a higher token cannot be granted.
local function hook_counter(counter)
  local c, corruption = counter_there()
  if corruption then return counter, corrupt(corruption) end
  if math.max(counter, c) >= MAX_THERE then
    return counter, { 'unavailable', text(NOW), 'StarIntel cannot count fencing tokens above ' .. text(MAX_THERE) }
  end
  return math.max(counter, c)
end

-- hook_corruption returns a reason if one of StarIntel's keys is corrupt.
local function hook_corruption() return select(2, record_there()) or select(2, counter_there()) end

-- ended_there returns the state in which StarIntel has ended a lease, or nil if it has not.
-- The second result is a reason if a key is corrupt.
local function ended_there(r)
  if not r then return nil end
  local f, corruption = record_there()
  if corruption then return nil, corruption end
  if same_there(f, r) or r.expires_at <= NOW then return nil end
  local mine, stands
  mine, stands, corruption = written_there()
  if corruption then return nil, corruption end
  -- A sidecar without the StarIntel prefix acquired the lease, so StarIntel never had a copy.
  if mine ~= r.lease_id then return nil end
  if not f and stands <= NOW then
    -- The copy has expired because a sidecar without the StarIntel prefix renewed the lease
    -- only here. The lease is still valid unless StarIntel has granted the lock since.
    local c
    c, corruption = counter_there()
    if corruption then return nil, corruption end
    if c <= r.fencing_token then return nil end
  end
  return granted_there(r.lease_id) and 'released' or 'revoked'
end

-- hook_retire deletes StarIntel's copy of a lease that ends here. A lease that StarIntel
-- granted is deleted only if it was released or revoked, not if it expired or was voided.
local function hook_retire(r, state, by)
  if same_there(record_there(), r) and not (granted_there(r.lease_id) and (state == 'expired' or by == 'recovery')) then
    redis.call('DEL', key_there('lease'))
    READ_THERE[DIGEST] = nil
  end
  redis.call('DEL', joint_key())
end
