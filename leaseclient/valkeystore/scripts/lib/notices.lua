-- Notices for the one sidecar that they concern. See "Notices" in the package documentation.

-- all_addressable reports whether every subscriber of the notices also has a channel of its own. It is false if the
-- user may not count subscribers. Asking first keeps the server from logging a denial for each job.
local function all_addressable()
  local known, allowed = pcall(redis.acl_check_cmd, 'PUBSUB', 'NUMSUB')
  if not known or not allowed then return false end
  local counts = redis.pcall('PUBSUB', 'NUMSUB', channel('notices'), channel('sidecars'))
  return not counts.err and counts[4] > 0 and counts[2] == counts[4]
end

-- send_to publishes a message for one sidecar, and reports whether that sidecar listens.
local function send_to(sidecar, message)
  local receivers = redis.pcall('PUBLISH', channel('sidecar:' .. sidecar), message)
  return type(receivers) == 'number' and receivers > 0
end

-- call_waiter tells a sidecar that the lock is free for its job.
local function call_waiter(waiter) send_to(waiter, 'turn ' .. LOCK_KEY) end

-- call_first_waiter is the slow part of tell_waiters. It calls nobody if a caller without a place has been refused,
-- which must get the same chance as the jobs.
local function call_first_waiter(addressable) -- rare
  local refused = redis.pcall('HEXISTS', lock('asked'), 'at') ~= 0
  redis.call('DEL', lock('asked'))
  if refused or not addressable then return false end
  local first = first_waiter(hash(lock('turns')) or {})
  if first then call_waiter(first) end
  return true
end

-- tell_waiters follows the release of a job's lease. It returns false if that release must be published to everybody.
local function tell_waiters()
  local addressable = all_addressable()
  if redis.call('EXISTS', PREFIX .. 'turns:' .. DIGEST, PREFIX .. 'asked:' .. DIGEST) == 0 then return addressable end
  return call_first_waiter(addressable)
end

-- tell_holder tells a sidecar that another one waits for its lease. It returns false if the waiter must report that to
-- everybody. Most jobs wait briefly, and for another job, which keeps its lease anyway.
local function tell_holder(lease, waiter, turn) -- rare
  if just_delivered(turn) then return false end
  return send_to(lease.service_instance_id, 'contended ' .. LOCK_KEY .. ' ' .. waiter) or all_addressable()
end
