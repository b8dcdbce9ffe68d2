#!lua flags=allow-oom
-- Closes a shard, since the store is known to have forgotten. The witness is
-- asked first and by somebody else, so what it was asked about is judged again
-- here: a lease that has ended meanwhile proves nothing.
local of, -- what is suspected: lease, counter or shard
  lease_id, token, -- the token of the lease or of the witness
  why = unpack(ARGV, 7) -- for an operator
local no, m = closed()
if no then return no end
if of ~= 'shard' then
  local fence, lease, damage = presented()
  if damage then return corrupt(damage) end
  if of == 'lease' then
    if not lease or lease.lease_id ~= lease_id or text(lease.fencing_token) ~= token then return { 'cleared', text(NOW) } end
  elseif math.max(fence and fence.token or 0, m.epoch_number * 1099511627776) >= tonumber(token) then
    return { 'cleared', text(NOW) }
  end
end
set_state(m.format, 'closed', why)
return { 'closed', text(NOW) }
