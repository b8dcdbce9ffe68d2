#!lua flags=allow-oom
-- Reports to a lease holder whether anyone else is waiting for its lock. It also creates the lock's
-- "asked" hash, which makes acquire.lua record refused callers from now on. See lib/waiters.lua.
local holder = unpack(ARGV, 6)
local refusal = open_marker()
if refusal then return refusal end
local key = lock('asked')
local asked, known = hash(key)
if known == 0 then
  redis.call('HSET', key, 'ends', '0')
  keep(key, 2 * ASKED_GAP_MS)
end
local left = (asked and number(asked.ends) or 0) - NOW
local caller_waits = left > 0 and left <= 2 * ASKED_GAP_MS
local places = hash(lock('turns')) or {}
places['w:' .. holder] = nil
local job_waits = first_waiter(places) ~= nil
return { 'read', text(NOW), tostring(caller_waits or job_waits), tostring(all_addressable()) }
