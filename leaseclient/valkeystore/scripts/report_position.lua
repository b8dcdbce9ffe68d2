#!lua flags=allow-oom
-- Applies a sidecar's report about its jobs that wait for a lock. It updates the sidecar's
-- position, stores requeue markers for the jobs that the sidecar has requeued, and removes and
-- returns the markers that it claims. See lib/turns.lua. The script runs even when the server is
-- out of memory, so that jobs stay in order.
--
-- "since" is the delivery time of the sidecar's oldest waiting job, or empty if it has none.
-- A claim restarts the grace period unless the hash has more than "restarts_up_to" fields.
-- "returned" is the number of requeued jobs. The ID and marker of each requeued job follow, and
-- then the message digests whose markers the sidecar claims.
local waiter, since, lifetime_ms, most, restarts_up_to, returned = unpack(ARGV, 6, 11)
local returned_at = 12
local claims_at = returned_at + 2 * tonumber(returned)
local refusal = open_marker()
if refusal then return refusal end
local key, out = lock('turns'), { 'turn', text(NOW) }
local all, count = hash(lock('turns'))
if not all then
  redis.call('DEL', key)
  all, count = {}, 0
end
local free = redis.call('EXISTS', lock('lease')) == 0
local was_first = free and first_waiter(all)

local function put(name, value)
  if not all[name] then count = count + 1 end
  all[name] = value
  redis.call('HSET', key, name, value)
end

local function remove(name)
  if not all[name] then return end
  all[name], count = nil, count - 1
  redis.call('HDEL', key, name)
end

-- A report can have up to 1280 claims and requeued jobs, and the hash can have as many fields. To
-- avoid quadratic work, by_digest and evict each scan the hash only once per call.

-- by_digest indexes the requeue markers by message digest. Each digest maps to a table of field
-- names and their delivery times.
local function by_digest()
  local index = {}
  for name, value in pairs(all) do
    local began, digest = string.match(value, '^(%d+) %d (%x+) ')
    if began then
      index[digest] = index[digest] or {}
      index[digest][name] = tonumber(began)
    end
  end
  return index
end

-- evict removes n fields from the "turns" hash. It removes requeue markers that no job waits for
-- first, then the other requeue markers, then sidecar reports, and then any other fields. Within
-- each group, the oldest field is removed first.
local function evict(n)
  local fields = {}
  for name, value in pairs(all) do
    local began = string.match(value, '^(%d+) ')
    local kind = tonumber(string.match(value, '^%d+ ([01]) ') or began and 2 or 3)
    fields[#fields + 1] = { name = name, kind = kind, began = tonumber(began or 0) }
  end
  table.sort(fields, function(a, b) return a.kind < b.kind or a.kind == b.kind and a.began < b.began end)
  for i = 1, n do remove(fields[i].name) end
end

-- take_oldest removes the requeue marker with the earliest delivery time from "copies", which is
-- one digest's table from by_digest, and returns the marker's field name.
local function take_oldest(copies)
  local found
  for name, began in pairs(copies) do
    if not found or began < copies[found] then found = name end
  end
  if found then copies[found] = nil end
  return found
end

for i = returned_at, claims_at - 1, 2 do put('r:' .. ARGV[i], ARGV[i + 1]) end
local restarts = count <= tonumber(restarts_up_to)
local notes = claims_at <= #ARGV and by_digest()
for i = claims_at, #ARGV do
  local name = notes[ARGV[i]] and take_oldest(notes[ARGV[i]])
  out[#out + 1] = name and all[name] or ''
  if name then
    -- Move the requeued job's position to the claiming sidecar atomically, so that no later job can
    -- overtake it in between.
    local began = string.match(all[name], '^%d+')
    if since == '' or tonumber(began) < tonumber(since) then since = began end
    remove(name)
    if restarts then remove('patience') end
  end
end
if since == '' then
  remove('w:' .. waiter)
else
  put('w:' .. waiter, since .. ' ' .. text(NOW + tonumber(lifetime_ms)))
end
if count > tonumber(most) then evict(count - tonumber(most)) end
if count > 0 then keep(key, TURNS_MS) end
-- If the lock is free and a different sidecar is now first in line, notify that sidecar. The lease
-- may have been released before this report arrived, or the release may have notified a sidecar
-- that is no longer waiting.
local first = free and first_waiter(all)
if first and first ~= was_first then call_waiter(first) end
return out
