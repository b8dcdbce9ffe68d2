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

-- oldest searches the hash of waiting jobs for values that match a pattern, which captures a delivery
-- time. It returns the name of the field with the earliest time.
local function oldest(pattern)
  local found, earliest
  for name, value in pairs(all) do
    local began = tonumber(string.match(value, pattern) or '')
    if began and (not earliest or began < earliest) then found, earliest = name, began end
  end
  return found
end

for i = returned_at, claims_at - 1, 2 do put('r:' .. ARGV[i], ARGV[i + 1]) end
for i = claims_at, #ARGV do
  local name = oldest('^(%d+) %d ' .. ARGV[i] .. ' ')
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
while count > tonumber(most) do
  -- Evict first a requeued job that nobody waits for, then any requeued job, then a waiter.
  remove(oldest('^(%d+) 0 ') or oldest('^(%d+) 1 ') or oldest('^(%d+) ') or (next(all)))
end
if count > 0 then keep(key, TURNS_MS) end
-- The release may have come before this report, or have called a waiter that leaves.
local first = free and first_waiter(all)
if first and first ~= was_first then call_waiter(first) end
return out
