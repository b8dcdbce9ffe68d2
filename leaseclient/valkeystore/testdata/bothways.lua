#!lua
-- Runs the fast path of a script on a state. If that replies, the general script runs on the same state. If
-- they differ, the result has the reply, the notices and the state of each.
local case, server = cjson.decode(ARGV[1]), redis
server.set_repl(server.REPL_NONE)
local keys, asked, effects = {}, {}, {}
local READS = {
  EXISTS = true, PEXPIRETIME = true, HLEN = true, HGET = true, HMGET = true, HGETALL = true, ZCARD = true, ZRANGE = true, LLEN = true, LINDEX = true,
}

-- run is redis.call or redis.pcall with the clock and the replication state of the case.
local function run(call, command, key, ...)
  if command == 'TIME' then return { string.sub(case.now, 1, -4), string.sub(case.now, -3) .. '999' } end
  if command == 'INFO' then return case.info end
  -- In half of the cases, one subscriber needs every notice.
  if command == 'PUBSUB' then return { 'notices', 1 + case.now % 2, 'sidecars', 1 } end
  effects.wrote = effects.wrote or not READS[command]
  if command == 'PUBLISH' then
    effects.notice = (effects.notice or '') .. key .. ' ' .. ...
    return 0
  end
  for _, name in ipairs((command == 'EXISTS' or command == 'DEL') and { key, ... } or { key }) do
    keys[name], asked[name] = true, asked[name] or {}
  end
  for _, field in ipairs((command == 'HGET' or command == 'HMGET') and { ... } or {}) do asked[key][field] = true end
  return call(command, key, ...)
end
local redis = {
  call = function(...) return run(server.call, ...) end,
  pcall = function(...) return run(server.pcall, ...) end,
  sha1hex = server.sha1hex,
  acl_check_cmd = server.acl_check_cmd,
}

local function fast(KEYS, ARGV)
@FAST@
end

local function general(KEYS, ARGV)
@GENERAL@
end

local WRITE = { hash = 'HSET', zset = 'ZADD', list = 'LPUSH' }

-- items returns what the command in WRITE needs to create a key, in an order that depends only on the content.
local function items(name, kind)
  local out = {}
  if kind == 'list' then
    for _, item in ipairs(server.call('LRANGE', name, 0, -1)) do table.insert(out, 1, item) end
  elseif kind == 'zset' then
    local flat = server.call('ZRANGE', name, 0, -1, 'WITHSCORES')
    for i = 1, #flat, 2 do out[i], out[i + 1] = flat[i + 1], flat[i] end
  else
    local flat, values, fields = server.call('HGETALL', name), {}, {}
    for i = 1, #flat, 2 do values[flat[i]], fields[#fields + 1] = flat[i + 1], flat[i] end
    table.sort(fields)
    for i, field in ipairs(fields) do out[2 * i - 1], out[2 * i] = field, values[field] end
  end
  return out
end

-- stored returns the keys that exist.
local function stored()
  local state = {}
  for name in pairs(keys) do
    local kind = server.call('TYPE', name).ok
    if kind ~= 'none' then
      state[name] = { kind = kind, items = items(name, kind), leaves = string.format('%d', server.call('PEXPIRETIME', name)) }
    end
  end
  return state
end

-- outcome runs a script on the state of the case, and leaves no key behind. An error is a reply, too.
local function outcome(script)
  for name, key in pairs(case.state) do
    server.call(WRITE[key.kind], name, unpack(key.items))
    if key.leaves ~= '-1' then server.call('PEXPIREAT', name, key.leaves) end
  end
  effects = {}
  local ok, reply = pcall(script, KEYS, { unpack(case.args) })
  local out = { reply = reply }
  if not ok then out.reply = { 'error', tostring(reply) } end
  if out.reply or effects.wrote then out.state, out.notice = stored(), effects.notice end
  local names = {}
  for name in pairs(keys) do names[#names + 1] = name end
  server.call('DEL', unpack(names))
  return out
end

local function equal(a, b)
  if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
  for name in pairs(b) do
    if a[name] == nil then return false end
  end
  for name in pairs(a) do
    if not equal(a[name], b[name]) then return false end
  end
  return true
end

for name in pairs(case.state) do keys[name] = true end
-- A case without arguments only reads the keys that it names.
if not case.args then return cjson.encode({ general = { state = stored() } }) end
local first = outcome(fast)
if not first.state then return '{}' end
-- A fast path that hands over must leave what a script leaves that does nothing.
asked = {}
local second = outcome(first.reply and general or function() effects.wrote = true end)
if not equal(first, second) then return cjson.encode({ differ = true, fast = first, general = second }) end
return cjson.encode({ served = first.reply ~= nil, asked = case.tell and asked or nil })
