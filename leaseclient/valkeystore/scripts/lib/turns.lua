-- The order of the jobs that wait for a lock, in the hash "turns". No lease depends on it, so
-- corrupt fields are ignored. Times of delivery are in microseconds.
--
--   w:<waiter>   "<since> <ends>"    the oldest job of a process, until the process stops reporting
--   r:<id>       "<since> <waited> <digest> <note>"
--                                    a requeued job. waited is 1 while later jobs wait for it.
--                                    The next receiver deletes the field.
--   patience     "<ends>"            until when later jobs wait for jobs that nobody reports
--   m:<since>    "<ends>"            the patience during which a job was told that a requeued job is missing

-- TURNS_MS is how long the hash "turns" outlives its last change. No job waits longer than this
-- in one sidecar.
local TURNS_MS = 15 * 60 * 1000

-- PATIENCE_MS is how long a free lock is kept for jobs that nobody reports. That gives a queue
-- time to redeliver a requeued job, and a sidecar time to reconnect after an outage.
local PATIENCE_MS = 2000

-- MISSING_MS is the part of PATIENCE_MS after which a requeued job counts as missing.
local MISSING_MS = 500

-- AHEAD_MS is the longest time that a waiter's place can have left. A later expiry was written by
-- a clock that was ahead.
local AHEAD_MS = 60 * 1000

-- earlier_than reports whether another waiter has an earlier job. If not, its second result lists
-- the fields of earlier jobs that nobody reports.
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

-- tell_missing reports whether to tell a job that an earlier, requeued job is missing. The job's
-- sidecar may then requeue it, and its claim starts the patience again. So each job is told during
-- one patience only, or it would wait for ever for a message that the queue has dropped.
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

-- behind_others is the slow part of wait_for_turn, for a hash "turns" that is not empty.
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

-- wait_for_turn reports whether a job must leave the free lock to an earlier one. turn is
-- "<since> <waiter>", with a "+" behind since for will_report. The second result is that of tell_missing.
local function wait_for_turn(turn)
  local all, n = hash(lock('turns'))
  if not all or n == 0 then return false end
  return behind_others(all, turn)
end
