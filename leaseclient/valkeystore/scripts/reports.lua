#!lua flags=no-writes
-- Returns the status report of the process identified by DIGEST. If DIGEST is empty, it returns the
-- reports of all running processes in this shard. Each report consists of three values: its time,
-- the description of the process, and its current activity.
local refusal = open_marker()
if refusal then return refusal end
local all, names = PREFIX .. 'processes', { DIGEST }
if not is(all, 'zset') then return { 'unavailable', text(NOW), 'processes: wrong type' } end
if (DIGEST or '') == '' then names = redis.call('ZRANGEBYSCORE', all, '(' .. text(NOW), '+inf', 'LIMIT', 0, 10000) end
local out = { 'read', text(NOW) }
for _, name in ipairs(names) do
  local about = fields(PREFIX .. 'about:' .. name, 'at', 'text')
  local activity = fields(PREFIX .. 'activity:' .. name, 'text')
  if about and number(about[1]) and about[2] then
    out[#out + 1] = about[1]
    out[#out + 1] = about[2]
    out[#out + 1] = activity and activity[1] or ''
  end
end
return out
