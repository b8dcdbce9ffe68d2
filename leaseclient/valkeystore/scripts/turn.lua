#!lua flags=allow-oom
-- Updates the place of a waiter, records the jobs that it has requeued, and removes those that
-- it claims. See lib/turns.lua. It runs even when the server's memory is full, so that jobs
-- keep their order.
local waiter, since, lifetime_ms, most, returned = unpack(ARGV, 6, 10) -- since is empty without a job
local returned_at = 11 -- field and value of each returned job; the claimed digests follow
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

-- A report has up to 256 claims and requeued jobs, and the hash as many fields. So each of these functions reads the hash once.

-- by_digest returns the fields of the requeued jobs with their times of delivery, under the digests of their messages.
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

-- evict removes n fields: first the requeued jobs that nobody waits for, then the other requeued jobs, then the waiters, then
-- any other field. Within each kind, the oldest goes first.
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

-- take_oldest removes the earliest field from an entry of by_digest, and returns its name.
local function take_oldest(copies)
  local found
  for name, began in pairs(copies) do
    if not found or began < copies[found] then found = name end
  end
  if found then copies[found] = nil end
  return found
end

for i = returned_at, claims_at - 1, 2 do put('r:' .. ARGV[i], ARGV[i + 1]) end
local notes = claims_at <= #ARGV and by_digest()
for i = claims_at, #ARGV do
  local name = notes[ARGV[i]] and take_oldest(notes[ARGV[i]])
  out[#out + 1] = name and all[name] or ''
  if name then
    -- The waiter takes over the job's place in the same step, so that no later job can
    -- overtake it in between.
    local began = string.match(all[name], '^%d+')
    if since == '' or tonumber(began) < tonumber(since) then since = began end
    remove(name)
    remove('patience')
  end
end
if since == '' then
  remove('w:' .. waiter)
else
  put('w:' .. waiter, since .. ' ' .. text(NOW + tonumber(lifetime_ms)))
end
if count > tonumber(most) then evict(count - tonumber(most)) end
if count > 0 then keep(key, TURNS_MS) end
-- The release may have come before this report, or have called a waiter that leaves.
local first = free and first_waiter(all)
if first and first ~= was_first then call_waiter(first) end
return out
