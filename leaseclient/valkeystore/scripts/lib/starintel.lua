-- Reads and writes the Valkey keys of StarIntel's own lease service, which shares locks with this
-- store. In names, "there" refers to StarIntel's keys. These definitions are only linked for a
-- store that is configured with StarIntel's key prefix. Together with joint.lua, they replace
-- hooks.lua.
--
-- A lease that this store grants is copied to StarIntel's keys, and the lease is lost if that copy
-- disappears before it expires. A lease that StarIntel granted keeps its ID and token when this
-- store adopts it. If one of StarIntel's keys is corrupt, the script returns an error and leaves
-- the key unchanged.

-- STARINTEL is StarIntel's key prefix, which the linker fills in. MAX_THERE is the highest fencing
-- token that StarIntel's scripts can write without rounding it.
local STARINTEL, MAX_THERE = '@STARINTEL@', 99999999999999

-- key_there returns the full name of one of StarIntel's Valkey keys for the current lock.
local function key_there(name) return STARINTEL .. ':{' .. digest_there() .. '}:' .. name end

-- joint_key returns the name of the hash that records which of the lock's leases this store last
-- copied to StarIntel or adopted from it.
local function joint_key() return PREFIX .. 'joint:' .. digest_there() end

-- granted_there reports whether a lease was granted by StarIntel. It can tell from the lease ID,
-- because only this store's IDs start with a shard number.
local function granted_there(lease_id) return not string.find(lease_id, '^lease_%x%x%x_') end

-- get_there reads one of StarIntel's string keys for the current lock. It returns false if the key
-- doesn't exist, and nil if the key has another type.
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

-- record_there returns StarIntel's unexpired lease record for the current lock, or nil and a reason
-- if the record is corrupt. It caches the result of validate_there for each lock.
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

-- counter_there returns StarIntel's token counter for the current lock, or 0 if it doesn't exist.
-- It returns nil and a reason if the counter is corrupt.
local function counter_there()
  local value = get_there('fence')
  if value == false then return 0 end
  local n = type(value) == 'string' and number(value)
  if not n then return nil, "StarIntel's counter: it is no number" end
  if has_ttl(key_there('fence')) then return nil, "StarIntel's counter: it would leave the store" end
  return n
end

-- written_there returns the ID and expiry time of the lease that this store last recorded as being
-- in StarIntel's keys. The third result is a reason if that record is corrupt.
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
  -- Set the "starintel" flag in the marker of shard 0. The flag stops stores that lack StarIntel's
  -- key prefix from using clock-derived tokens, which are too large for StarIntel.
  local first = string.gsub(KEYS[1], ':s%d+}:marker$', ':s0}:marker')
  local marker = redis.pcall('HMGET', first, 'version', 'starintel')
  if marker[1] and not marker[2] then redis.call('HSET', first, 'starintel', '1') end
end

-- same_there reports whether StarIntel's lease record f has the same lease ID and fencing token as
-- this store's record r.
local function same_there(f, r) return f ~= nil and f.lease_id == r.lease_id and f.fencing_token == r.fencing_token end

-- hook_raise raises StarIntel's token counter to a token that this store has used, so that
-- StarIntel's next token is higher.
local function hook_raise(token)
  local c = counter_there()
  if c and c < token and token <= MAX_THERE then redis.call('SET', key_there('fence'), text(token)) end
end

-- hook_write copies a lease to StarIntel's keys, in StarIntel's format and with this store's expiry
-- time. For an adopted lease, it preserves StarIntel's string fields and TTL, and also StarIntel's
-- expiry time if that is later.
local function hook_write(r)
  local expires, f = r.expires_at, record_there()
  local adopted = same_there(f, r) and granted_there(r.lease_id)
  if adopted then expires = math.max(expires, f.expires_at) end
  local identity, parts = {}, {}
  for i, name in ipairs(COMPONENTS) do identity[i] = '"' .. name .. '":' .. cjson.encode(r[name]) end
  -- Skip the version, the lock key and the identity components, which come first in FIELDS and are
  -- encoded separately.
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

-- other_there returns the lease that StarIntel has on the lock, unless that is the lease r. It
-- ignores a leftover copy of one of this store's leases, which remains when a sidecar without
-- StarIntel's key prefix ends the lease. The second result is a reason if a key is corrupt.
local function other_there(r)
  local f, corruption = record_there()
  if corruption or not f or (r and same_there(f, r)) then return nil, corruption end
  local mine, _, fault = written_there()
  if fault or (mine == f.lease_id and not granted_there(mine)) then return nil, fault end
  return f
end

-- hook_acquire returns a conflict reply if StarIntel holds the lock. The exception is an
-- acquisition that asks to replace StarIntel's lease, by passing its ID and token in "replaces".
local function hook_acquire(replaces)
  local f, corruption = other_there(nil)
  if corruption then return corrupt(corruption) end
  if f and not (granted_there(f.lease_id) and replaces == f.lease_id .. ' ' .. text(f.fencing_token)) then
    return { 'lease_conflict', text(NOW) }
  end
end

-- hook_counter returns the higher of this store's token counter and StarIntel's. The second result
-- is an error reply if StarIntel's counter is corrupt, or if the next token would be too large for
-- StarIntel.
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

-- ended_there returns 'released' or 'revoked' if StarIntel has ended the lease r, and nil if it
-- hasn't. The second result is a reason if a key is corrupt.
local function ended_there(r)
  if not r then return nil end
  local f, corruption = record_there()
  if corruption then return nil, corruption end
  if same_there(f, r) or r.expires_at <= NOW then return nil end
  local mine, stands
  mine, stands, corruption = written_there()
  if corruption then return nil, corruption end
  -- If the lease was never copied to StarIntel, its absence there means nothing. This happens when
  -- a sidecar without StarIntel's key prefix acquired the lease.
  if mine ~= r.lease_id then return nil end
  if not f and stands <= NOW then
    -- StarIntel's copy has expired, because a sidecar without StarIntel's key prefix renewed the
    -- lease only in this store. The lease is still valid unless StarIntel has granted the lock
    -- since.
    local c
    c, corruption = counter_there()
    if corruption then return nil, corruption end
    if c <= r.fencing_token then return nil end
  end
  return granted_there(r.lease_id) and 'released' or 'revoked'
end

-- hook_retire deletes StarIntel's record of a lease that has ended in this store. If StarIntel
-- granted the lease, the record is only deleted on a release or revocation, and not when the lease
-- expired in this store or was invalidated by a recovery.
local function hook_retire(r, state, by)
  if same_there(record_there(), r) and not (granted_there(r.lease_id) and (state == 'expired' or by == 'recovery')) then
    redis.call('DEL', key_there('lease'))
    READ_THERE[DIGEST] = nil
  end
  redis.call('DEL', joint_key())
end
