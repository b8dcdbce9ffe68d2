#!lua flags=allow-oom
-- Starts the recovery of a shard. It closes the shard and sets a new generation, so clients that
-- still use the old generation are refused from now on. A missing or corrupt marker is replaced,
-- and nothing in a corrupt marker is trusted. During the recovery, the marker's "why" field records
-- which data loss was found, because the later steps remove the signs of it.
--
-- The arguments are:
--   * epoch: the minimum epoch, passed in the position where other scripts take the deadline.
--   * format: the format of the other shards, used if the marker must be recreated.
--   * lead: the highest clock offset of any shard; see clock_lead.
local epoch, _, _,
  format,
  lead = unpack(ARGV, 3)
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
