#!lua flags=allow-oom
-- Returns up to "count" of a lock's ended leases, newest first. Only leases with a token lower than
-- "below" are included.
local count, below = unpack(ARGV, 7)
count, below = tonumber(count), tonumber(below)
local refusal = open_marker()
if refusal then return refusal end
local fence, _, corruption = load_lock()
if corruption then return corrupt(corruption) end
refusal = check_deadline()
if refusal then return refusal end

local out, rows = { 'listed', text(NOW), '0' }, 0
corruption = each_ended(fence, function(entry)
  -- Skip the leases on earlier pages, whose tokens are at least "below", and leases that are past
  -- the retention period.
  if entry.fencing_token >= below or number(entry.ended_at) + HISTORY_MS <= NOW then return false end
  if rows == count then
    out[3] = '1'
    return true
  end
  rows = rows + 1
  with_record(out, entry)
  out[#out + 1] = entry.ended_at
  for _, name in ipairs({ 'ended_by', 'reason', 'incident_id' }) do out[#out + 1] = entry[name] or '' end
  return false
end)
if corruption then return corrupt(corruption) end
return out
