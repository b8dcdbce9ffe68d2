#!lua flags=allow-oom
-- Reads the records of the ended leases of a lock, the latest first.
local count, below = unpack(ARGV, 7) -- only tokens below this one
count, below = tonumber(count), tonumber(below)
local refusal = open_marker()
if refusal then return refusal end
local fence, _, corruption = load_lock()
if corruption then return corrupt(corruption) end
refusal = check_deadline()
if refusal then return refusal end

local out, rows = { 'listed', text(NOW), '0' }, 0
corruption = each_ended(fence, function(entry)
  -- The next page continues below the token of this page's last row.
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
