-- Sends a notice directly to the one sidecar that needs it, instead of broadcasting it. See
-- "Notices" in the package documentation.

-- all_addressable reports whether every subscriber to the broadcast notices also listens on its own
-- sidecar channel, so that direct notices are enough. It returns false if the Valkey user isn't
-- allowed to count subscribers. It checks that permission first, so that the server doesn't log an
-- ACL denial for every job.
local function all_addressable()
  local known, allowed = pcall(redis.acl_check_cmd, 'PUBSUB', 'NUMSUB')
  if not known or not allowed then return false end
  local counts = redis.pcall('PUBSUB', 'NUMSUB', channel('notices'), channel('sidecars'))
  return not counts.err and counts[4] > 0 and counts[2] == counts[4]
end

-- send_to publishes a message on one sidecar's channel, and reports whether the sidecar is
-- subscribed.
local function send_to(sidecar, message)
  local receivers = redis.pcall('PUBLISH', channel('sidecar:' .. sidecar), message)
  return type(receivers) == 'number' and receivers > 0
end

-- call_waiter notifies a sidecar that the lock is free for its waiting job.
local function call_waiter(waiter) send_to(waiter, 'turn ' .. LOCK_KEY) end

-- call_first_waiter notifies the sidecar with the oldest waiting job that the lock is free. It
-- notifies nobody and returns false if the release must be broadcast instead. That is the case if a
-- subscriber has no channel of its own, or if a caller outside the job order was refused and needs
-- the same chance at the lock as the jobs.
local function call_first_waiter(addressable) -- rare
  local refused = redis.pcall('HEXISTS', lock('asked'), 'at') ~= 0
  redis.call('DEL', lock('asked'))
  if refused or not addressable then return false end
  local first = first_waiter(hash(lock('turns')) or {})
  if first then call_waiter(first) end
  return true
end

-- tell_waiters is called when a per-job lease is released, and notifies the sidecar with the oldest
-- waiting job, if there is one. It returns false if the release must be broadcast to all
-- subscribers instead.
local function tell_waiters()
  local addressable = all_addressable()
  if redis.call('EXISTS', PREFIX .. 'turns:' .. DIGEST, PREFIX .. 'asked:' .. DIGEST) == 0 then return addressable end
  return call_first_waiter(addressable)
end

-- tell_holder notifies the sidecar that holds a lease that another sidecar is waiting for it. It
-- returns false if the waiting sidecar must broadcast that fact itself. For a job that was only
-- just delivered, it sends nothing and returns false: most jobs wait only briefly, and for another
-- job, which wouldn't give up its lease early anyway.
local function tell_holder(lease, waiter, turn) -- rare
  if just_delivered(turn) then return false end
  return send_to(lease.service_instance_id, 'contended ' .. LOCK_KEY .. ' ' .. waiter) or all_addressable()
end
