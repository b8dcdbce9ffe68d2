#!lua flags=allow-oom
-- Closes a shard for recovery, under a new generation, so that no client of the
-- old one does anything from here on. A shard without a marker, or with a corrupt
-- one, gets a new one: nothing of it is relied on.
-- The field "why" keeps the loss that the recovery has found, since its steps remove the traces.
local epoch, _, _, -- the lowest epoch; it replaces the deadline
  format, -- that of the other shards, for a marker that must be recreated
  lead = unpack(ARGV, 3) -- the highest of all shards, see clock_lead
local m, refusal = whole_marker()
if not m and refusal[1] ~= 'absent' then redis.call('DEL', KEYS[1]) end
if m and m.shards ~= SHARDS then return { 'conflict', text(NOW), 'the shard was made for another number of shards' } end
local state = m and m.state or refusal[1]
if m and m.generation_number > tonumber(GENERATION) and state ~= 'recovering' then
  return { 'conflict', text(NOW), 'the shard has a later generation' }
end
local loss = not m and 'marker' or state == 'recovering' and m.why or 'none'
local now = history_of(replication())
set_format(m and m.format or tonumber(format), SHARDS, 'recovering')
if not m and tonumber(format) >= 3 then start_tokens('recovered', 0) end
redis.call('HSET', KEYS[1], 'version', '2', 'why', loss, 'history', now, 'trusted', now,
  'changed_at', '0', 'server', (this_server()), 'generation', GENERATION, 'epoch', text(math.max(m and m.epoch_number or 0, tonumber(epoch))))
if lead ~= '0' then redis.call('HSET', KEYS[1], 'lead', lead) end
return { 'recovering', text(NOW), state }
