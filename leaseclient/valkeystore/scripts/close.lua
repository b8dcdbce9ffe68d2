#!lua flags=allow-oom
-- Closes a shard because a mismatch with the registry shows that Valkey has lost data. The client
-- read the registry in an earlier step, so the script checks the mismatch again. For example, a
-- lease that has ended in the meantime is no sign of data loss.
--
-- The arguments are:
--   * of: what doesn't match the registry, which is "lease", "counter", "format" or "shard".
--   * lease_id, token: the lease in question, if "of" is "lease".
--   * highest: the highest token in the registry.
--   * registry_mode: the client's registry mode.
--   * why: the reason to show to operators.
local of,
  lease_id, token,
  highest, registry_mode,
  why = unpack(ARGV, 7)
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
