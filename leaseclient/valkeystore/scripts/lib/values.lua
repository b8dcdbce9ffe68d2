-- Definitions that every script shares: arguments, the clock, strings, numbers and keys.
--
-- A script is sent with only those definitions of this folder that it uses, directly or
-- indirectly; see link.go. Each definition begins with "local" at the start of a line, and may use
-- only earlier definitions. The server runs the definitions at every call. Those that only
-- functions marked "rare" use run when such a function is called. A table that is defined with
-- contents is never changed.
--
-- In a pattern, @ID@ stands for the characters of an identifier and @N@ for a number above zero.
--
-- Only one key is declared: the marker of the shard. All other keys are derived from it, because a
-- record names further keys, such as a lease id, that the caller cannot know. They share the
-- marker's hash tag, and so its cluster slot.
--
-- Rules that hold for all scripts:
--   * the clock is read once, and every decision uses that reading;
--   * everything is read and validated before the first write, because an error
--     in the middle of a script does not roll back its writes;
--   * a key of the wrong type or a corrupt record is left unchanged and is
--     listed for an operator, and nothing is granted on its lock;
--   * numbers are written with text(), never by the JSON library, which would
--     round them to 14 digits.

local PREFIX = string.sub(KEYS[1], 1, -7)
local clock = redis.call('TIME')
local NOW = clock[1] * 1000 + math.floor(clock[2] / 1000)
local MAX_NUMBER = 9007199254740991
local LOCK_PREFIX = 'starintel:target-lease:v1:'

-- Every call begins with these arguments. A call about a lock continues with the lock's digest and
-- key, and then with its canonical identity if the caller has it. Each script names its further
-- arguments in its first lines.
local GENERATION, SHARDS, DEADLINE, DIGEST, LOCK_KEY, IDENTITY = unpack(ARGV, 1, 6)

-- FIELDS is the order of a record's fields in a reply.
local FIELDS = {
  'record_version', 'lock_key', 'tenant_id', 'program_id', 'target_namespace', 'target_id',
  'actor_name', 'workflow_name', 'operation_class', 'lease_id', 'owner_principal_id',
  'owner_client_id', 'owner_credential_id', 'service_instance_id', 'fencing_token',
  'acquired_at', 'renewed_at', 'expires_at', 'ttl_ms', 'maximum_lifetime_ms', 'execution_id',
  'job_id', 'trace_id', 'request_id', 'metadata', 'state',
}

-- text formats an integer exactly. The results are cached, because formatting is slow and a call
-- uses the same few numbers many times.
local TEXTS = {}
local function text(n)
  local s = TEXTS[n]
  if not s then
    s = string.format('%d', n)
    TEXTS[n] = s
  end
  return s
end

-- number parses a canonical decimal integer. It returns nil for any other input.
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

-- fields returns a list with the named fields of a hash, and the hash's length. The list is false
-- if the key is missing, and both results are nil if the key has another type. It is twice as fast
-- as hash(), and avoids a call of TYPE, which would cost as much again.
local function fields(key, ...)
  local n = redis.pcall('HLEN', key)
  if n ~= 0 and type(n) ~= 'number' then return nil end
  return n > 0 and redis.call('HMGET', key, ...), n
end

-- hash reads a whole hash and its length. It returns nil if the key has another type.
local function hash(key)
  local flat = redis.pcall('HGETALL', key)
  if flat.err then return nil end
  local t = {}
  for i = 1, #flat, 2 do t[flat[i]] = flat[i + 1] end
  return t, #flat / 2
end

-- lock returns the name of one of the current lock's keys. Its cache is reset when a script moves
-- to another lock.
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

-- channel returns the full name of one of the namespace's channels.
local function channel(name) return string.match(PREFIX, '^({.*):s%d+}:$') .. '}:' .. name end

local MAX_CORRUPT = 1000

-- corrupt lists the lock as corrupt for an operator, and returns the refusal. If the corruption
-- belongs to no lock, it is listed under "subject".
local function corrupt(what, subject) -- rare
  local list, field = PREFIX .. 'corrupt', subject or DIGEST
  if field ~= nil and field ~= '' and is(list, 'hash') and redis.call('HLEN', list) < MAX_CORRUPT then
    redis.call('HSET', list, field, text(NOW) .. ' ' .. what)
  end
  return { 'corrupt', text(NOW), what }
end

-- has_ttl reports whether a key has a TTL.
local function has_ttl(key) return redis.call('PEXPIRETIME', key) >= 0 end

-- digest reports whether s is a string of n hexadecimal digits. It caches the last match, because
-- a call usually checks the same string again.
local LAST_DIGEST = nil
local function digest(s, n)
  if not s or #s ~= n then return false end
  if s ~= LAST_DIGEST and string.find(s, '^%x+$') then LAST_DIGEST = s end
  return s == LAST_DIGEST
end

-- check_deadline returns a refusal if the caller's deadline has passed.
local function check_deadline()
  if NOW >= tonumber(DEADLINE) then return { 'deadline_exceeded', text(NOW) } end
  return nil
end

-- identifier reports whether s is a valid identifier of a request. s may be nil or false.
local function identifier(s)
  return s and #s <= 256 and string.find(s, '^@ID@$') and not string.find(s, '..', 1, true)
end

-- object reports whether a string is a JSON object. It uses its own strict decoder, because the
-- shared one accepts numbers that JSON forbids.
local LAST_OBJECT = '{}'
local function object(s)
  if s == LAST_OBJECT then return true end
  if type(s) ~= 'string' or string.sub(s, 1, 1) ~= '{' then return false end
  local json = cjson.new()
  json.decode_invalid_numbers(false)
  if pcall(json.decode, s) then LAST_OBJECT = s end
  return s == LAST_OBJECT
end

-- keep extends the TTL of a key to "ms" milliseconds from now, and never shortens it. A result and
-- its evidence use the same reading of the clock, so the evidence never expires first.
local function keep(key, ms)
  local at = NOW + tonumber(ms)
  if redis.call('PEXPIRETIME', key) < at then redis.call('PEXPIREAT', key, text(at)) end
end

local DAY_MS = 24 * 3600 * 1000
