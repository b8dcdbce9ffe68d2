-- Orders the jobs that wait for a lock across sidecars, using the lock's "turns" hash. Lease safety
-- doesn't depend on this hash, so corrupt fields are ignored. A job's position is <since>, its
-- delivery time in microseconds. The hash has these fields:
--
--   w:<waiter>   "<since> <ends>"
--                The oldest waiting job of one sidecar (a waiter). The field expires at <ends>
--                unless the sidecar reports again.
--   r:<id>       "<since> <waited> <digest> <note>"
--                The requeue marker of a requeued job. <waited> is 1 while later jobs must wait for
--                that job. The sidecar that receives the redelivery deletes the field.
--   patience     "<ends>"
--                The end of the grace period during which later jobs wait for earlier jobs that no
--                sidecar is reporting.
--   m:<since>    "<ends>"
--                The grace period in which the job at <since> was notified that an earlier,
--                requeued job is missing.

-- TURNS_MS is the TTL of the "turns" hash, which orders the waiting jobs, counted from its last
-- change. No job waits longer than this in one sidecar.
local TURNS_MS = 15 * 60 * 1000

-- PATIENCE_MS is the grace period for which a free lock is held back for an earlier job that no
-- sidecar is reporting. It gives the broker time to redeliver a requeued job, and a sidecar time to
-- reconnect after an outage.
local PATIENCE_MS = 2000

-- MISSING_MS is how far into the grace period (PATIENCE_MS) a requeued job counts as missing if no
-- sidecar has received it.
local MISSING_MS = 500

-- AHEAD_MS is the furthest in the future that a waiting job's report can validly expire. A later
-- expiry time must have been written while the server's clock was ahead.
local AHEAD_MS = 60 * 1000

-- earlier_than reports whether another sidecar is currently reporting a job that was delivered
-- before "since". If not, the second result lists the fields of earlier jobs that no sidecar is
-- reporting: expired reports, and requeued jobs that later jobs still wait for.
local function earlier_than(all, own, since)
  local absent = {}
  for name, value in pairs(all) do
    local began, second = string.match(value, '^(%d+) (%d+)')
    if began and name ~= own and tonumber(began) < since then
      local waiter = string.sub(name, 1, 2) == 'w:'
      local left = tonumber(second) - NOW
      if waiter and left > 0 and left <= AHEAD_MS then return true end
      if waiter or second == '1' then absent[#absent + 1] = name end
    end
  end
  return false, absent
end

-- tell_missing reports whether to notify a waiting job that an earlier, requeued job hasn't been
-- redelivered. The sidecar may respond by requeuing the waiting job too, and claiming that job's
-- requeue marker restarts the grace period. Each job is therefore only notified during one grace
-- period. Otherwise it could wait forever for a message that the queue has dropped.
local function tell_missing(all, absent, turn, ends) -- rare
  if ends - NOW > PATIENCE_MS - MISSING_MS then return false end
  local told = 'm:' .. string.match(turn, '^%d+')
  if all[told] then return all[told] == all.patience end
  for _, name in ipairs(absent) do
    if string.sub(name, 1, 2) == 'r:' then
      redis.call('HSET', lock('turns'), told, all.patience)
      return true
    end
  end
  return false
end

-- behind_others implements wait_for_turn for the uncommon case that the "turns" hash isn't empty.
-- It also starts the grace period for earlier jobs that no sidecar is reporting, and stops waiting
-- for them when that period is over.
local function behind_others(all, turn) -- rare
  local since, waiter = string.match(turn, '^(%d+)%+? (.*)$')
  local key = lock('turns')
  since = tonumber(since)
  local reported, absent = earlier_than(all, 'w:' .. waiter, since)
  if reported then return true end
  if #absent > 0 then
    local ends = tonumber(all.patience or '')
    if not ends or ends > NOW + PATIENCE_MS then
      redis.call('HSET', key, 'patience', text(NOW + PATIENCE_MS))
      keep(key, TURNS_MS)
      return true
    end
    if NOW < ends then return true, tell_missing(all, absent, turn, ends) end
  end
  for _, name in ipairs(absent) do
    if string.sub(name, 1, 2) == 'w:' then
      redis.call('HDEL', key, name)
    else
      redis.call('HSET', key, name, (string.gsub(all[name], ' 1 ', ' 0 ', 1)))
    end
  end
  for name in pairs(all) do
    if string.sub(name, 1, 2) == 'm:' then redis.call('HDEL', key, name) end
  end
  if all.patience then redis.call('HDEL', key, 'patience') end
  return false
end

-- wait_for_turn reports whether a job must leave a free lock to an earlier job. "turn" is the job's
-- position, as "<since> <waiter>", with a "+" after <since> if will_report applies. The second
-- result is true if the job should be notified that an earlier, requeued job is missing.
local function wait_for_turn(turn)
  local all, n = hash(lock('turns'))
  if not all or n == 0 then return false end
  return behind_others(all, turn)
end
