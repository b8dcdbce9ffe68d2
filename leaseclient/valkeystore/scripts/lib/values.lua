-- Definitions that all scripts share: the common arguments, the current time, and helpers for
-- strings, numbers and Valkey keys.
--
-- The linker (linker.go) prepends to each script only those definitions from this directory that
-- the script uses, directly or indirectly. Every definition must begin with "local" at the start of
-- a line, and may only use earlier definitions. Valkey executes the definitions again on every
-- call. To save time, a definition that is only used by functions marked "rare" is executed only
-- when one of those functions is called. A table that is defined with contents must never be
-- modified, because the linker may duplicate it.
--
-- In a pattern, the linker expands @ID@ to match an identifier and @N@ to match a positive integer.
--
-- A script declares only one key: the shard's marker, which is the hash with the shard's metadata.
-- It derives all other key names from that one, because some of them depend on stored values that
-- the caller can't know, such as a lease ID. The derived keys share the marker's hash tag, so they
-- are in the same cluster slot.
--
-- Every script follows these rules:
--   * It reads the clock once, and bases every decision on that reading.
--   * It reads and validates everything before its first write, because Valkey doesn't roll back
--     the writes of a script that fails halfway.
--   * If it finds a key of the wrong type or a corrupt record, it leaves the key unchanged, lists
--     the lock as corrupt for an operator, and grants nothing on that lock.
--   * It formats numbers with text(), because the JSON library would round them to 14 digits.

local PREFIX = string.sub(KEYS[1], 1, -7)
local clock = redis.call('TIME')
local NOW = clock[1] * 1000 + math.floor(clock[2] / 1000)
local MAX_NUMBER = 9007199254740991
local LOCK_PREFIX = 'starintel:target-lease:v1:'

-- Every call starts with the generation, the number of shards and the deadline. A call that
-- operates on a lock also passes the lock's digest and lock key, followed by the lock's canonical
-- identity if the caller knows it. Each script documents its remaining arguments at the top of its
-- file.
local GENERATION, SHARDS, DEADLINE, DIGEST, LOCK_KEY, IDENTITY = unpack(ARGV, 1, 6)

-- FIELDS lists the fields of a lease record, in the order in which replies contain them.
local FIELDS = {
  'record_version', 'lock_key', 'tenant_id', 'program_id', 'target_namespace', 'target_id',
  'actor_name', 'workflow_name', 'operation_class', 'lease_id', 'owner_principal_id',
  'owner_client_id', 'owner_credential_id', 'service_instance_id', 'fencing_token',
  'acquired_at', 'renewed_at', 'expires_at', 'ttl_ms', 'maximum_lifetime_ms', 'execution_id',
  'job_id', 'trace_id', 'request_id', 'metadata', 'state',
}

-- text formats an integer as a decimal string, without rounding. It caches the results in TEXTS,
-- because formatting is slow and a call uses the same few numbers many times.
local TEXTS = {}
local function text(n)
  local s = TEXTS[n]
  if not s then
    s = string.format('%d', n)
    TEXTS[n] = s
  end
  return s
end

-- number parses a decimal integer from 0 to MAX_NUMBER that has no sign or leading zeros. It
-- returns nil for any other input.
local function number(s)
  if s == '0' then return 0 end
  local n = s and string.find(s, '^@N@$') and s + 0
  return n and n <= MAX_NUMBER and n or nil
end

-- is reports whether a key is absent or has the given type.
local function is(key, kind)
  local t = redis.call('TYPE', key)['ok']
  return t == 'none' or t == kind
end

-- fields returns a list with the values of the named hash fields, and the total number of fields in
-- the hash. If the key doesn't exist, the list is false. If the key isn't a hash, both results are
-- nil. This is twice as fast as hash(), and it avoids a TYPE command, which would double the cost.
local function fields(key, ...)
  local n = redis.pcall('HLEN', key)
  if n ~= 0 and type(n) ~= 'number' then return nil end
  return n > 0 and redis.call('HMGET', key, ...), n
end

-- hash returns a whole Valkey hash as a table, and its number of fields. It returns nil if the key
-- has another type.
local function hash(key)
  local flat = redis.pcall('HGETALL', key)
  if flat.err then return nil end
  local t = {}
  for i = 1, #flat, 2 do t[flat[i]] = flat[i + 1] end
  return t, #flat / 2
end

-- lock returns the full name of one of the current lock's Valkey keys, such as "lease" or "fence".
-- The names are cached until the script switches to another lock by changing DIGEST.
local KEY_NAMES, NAMED = {}, DIGEST
local function lock(name)
  if NAMED ~= DIGEST then KEY_NAMES, NAMED = {}, DIGEST end
  local key = KEY_NAMES[name]
  if not key then
    key = PREFIX .. name .. ':' .. DIGEST
    KEY_NAMES[name] = key
  end
  return key
end

-- channel returns the full name of one of the namespace's Pub/Sub channels.
local function channel(name) return string.match(PREFIX, '^({.*):s%d+}:$') .. '}:' .. name end

local MAX_CORRUPT = 1000

-- corrupt adds the current lock to the shard's list of corrupt locks, which operators can read, and
-- returns the error reply for the client. If the corruption can't be attributed to a lock, the
-- caller passes the name to list it under as "subject".
local function corrupt(what, subject) -- rare
  local list, field = PREFIX .. 'corrupt', subject or DIGEST
  if field ~= nil and field ~= '' and is(list, 'hash') and redis.call('HLEN', list) < MAX_CORRUPT then
    redis.call('HSET', list, field, text(NOW) .. ' ' .. what)
  end
  return { 'corrupt', text(NOW), what }
end

-- has_ttl reports whether a key has a TTL.
local function has_ttl(key) return redis.call('PEXPIRETIME', key) >= 0 end

-- digest reports whether s is a string of n hexadecimal digits. It caches the last valid string,
-- because a call usually checks the same string several times.
local LAST_DIGEST = nil
local function digest(s, n)
  if not s or #s ~= n then return false end
  if s ~= LAST_DIGEST and string.find(s, '^%x+$') then LAST_DIGEST = s end
  return s == LAST_DIGEST
end

-- check_deadline returns an error reply if the caller's deadline has passed, and nil otherwise.
local function check_deadline()
  if NOW >= tonumber(DEADLINE) then return { 'deadline_exceeded', text(NOW) } end
  return nil
end

-- identifier reports whether s is well formed as an ID, such as a lease ID or a request ID. s may
-- be nil or false.
local function identifier(s)
  return s and #s <= 256 and string.find(s, '^@ID@$') and not string.find(s, '..', 1, true)
end

-- object reports whether a string is a valid JSON object. It creates its own strict decoder,
-- because the shared cjson decoder accepts numbers that aren't valid JSON.
local LAST_OBJECT = '{}'
local function object(s)
  if s == LAST_OBJECT then return true end
  if type(s) ~= 'string' or string.sub(s, 1, 1) ~= '{' then return false end
  local json = cjson.new()
  json.decode_invalid_numbers(false)
  if pcall(json.decode, s) then LAST_OBJECT = s end
  return s == LAST_OBJECT
end

-- keep extends a key's TTL to "ms" milliseconds from now, and never shortens it. All expiry times
-- in a call are computed from the same clock reading, so a lease record never expires before an
-- idempotency record that refers to it.
local function keep(key, ms)
  local at = NOW + tonumber(ms)
  if redis.call('PEXPIRETIME', key) < at then redis.call('PEXPIREAT', key, text(at)) end
end

local DAY_MS = 24 * 3600 * 1000
