#!lua flags=allow-oom
-- Verifies that a lock's token counter is at least the registry's highest token, and records that,
-- so the next acquisition needn't read the registry. If the counter is behind but the lost tokens
-- are covered by an earlier reservation, the script raises the counter and invalidates the lock's
-- lease. It also invalidates a lease from before a restart or failover that the registry knows has
-- ended.
--
-- "registry_mode", "asked_under" and "highest" are as described at prove_counter. "ended" is the
-- highest token whose lease the registry refuses.
local registry_mode, asked_under, highest,
  ended,
  retention = unpack(ARGV, 7, 11)
local requests = { unpack(ARGV, 12) } -- The requests that the registry has recorded; see forget.
highest = tonumber(highest)
local refusal, m = open_marker()
if refusal then return refusal end
refusal = history_changed(m) or unreserved(m, registry_mode, 0)
if refusal then return refusal end
if asked_under ~= m.history then return { 'unproved', text(NOW), m.history } end
local fence, corruption = load_fence(IDENTITY)
if corruption then return corrupt(corruption) end
local counter = own_counter(m, fence)
local lease
if fence and tonumber(ended) == fence.token and forgotten_earlier(m, registry_mode, highest) and redis.call('EXISTS', lock('lease')) == 1 then
  fence, lease, corruption = load_lock()
  corruption = corruption or (lease and lapse(lease, fence, true))
  if corruption then return corrupt(corruption) end
end
local voided = lease and 'voided' or ''
if highest > counter then
  if not forgotten_earlier(m, registry_mode, highest) then return { 'regressed', text(NOW), text(counter) } end
  fence, lease, corruption = load_lock()
  corruption = corruption or (lease and lapse(lease, fence, true)) or ungrantable(fence)
  if corruption then return corrupt(corruption) end
  set_counter(fence, text(math.max(highest, fence and 0 or safe_counter(m, nil))), m.history)
  hook_raise(highest)
elseif fence and fence.proved ~= m.history and not of_job(fence) then
  redis.call('HSET', lock('fence'), 'proved', m.history)
end
forget(requests, retention)
return { 'proved', text(NOW), text(counter), voided }
