#!lua flags=allow-oom
-- Closes a shard because the store has lost data. The client read the registry
-- in an earlier step, so the script repeats the check: a lease that has ended
-- meanwhile shows no loss.
local of, -- the subject of the mismatch: lease, counter, format or shard
  lease_id, token, -- of the lease, if that is the subject
  highest, registry_mode, -- the highest token in the registry, and the client's registry mode
  why = unpack(ARGV, 7) -- for an operator
highest = tonumber(highest)
local refusal, m = open_marker()
if refusal then return refusal end
local cleared = { 'cleared', text(NOW) }
if of == 'format' then
  if m.tokens or own_counter(m, nil) >= highest then return cleared end
elseif of ~= 'shard' then
  local fence, lease, corruption = load_lock()
  if corruption then return corrupt(corruption) end
  if of == 'counter' then
    if own_counter(m, fence) >= highest then return cleared end
  elseif not lease or lease.lease_id ~= lease_id or text(lease.fencing_token) ~= token then
    return cleared
  elseif forgotten_earlier(m, registry_mode, highest) then
    corruption = lapse(lease, fence, true)
    return corruption and corrupt(corruption) or { 'voided', text(NOW) }
  end
end
set_state(m.format, 'closed', why)
return { 'closed', text(NOW) }
