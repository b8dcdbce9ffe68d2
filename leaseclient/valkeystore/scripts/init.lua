#!lua
-- Creates a shard's marker (the hash with its metadata), unless the marker already exists.
--
-- The epoch is passed in the position where other scripts take the deadline. If any_format isn't
-- empty, an existing marker may have a different format than the requested one.
local epoch, _, _, format,
  any_format = unpack(ARGV, 3)
if not is(KEYS[1], 'hash') then return { 'conflict', text(NOW), 'the marker key holds something else' } end
if redis.call('HLEN', KEYS[1]) == 0 then
  local history = history_of(replication())
  redis.call('HSET', KEYS[1], 'version', '2', 'generation', GENERATION, 'epoch', epoch, 'why', '', 'history', history,
    'trusted', history, 'changed_at', '0', 'server', (this_server()))
  set_format(tonumber(format), SHARDS, 'ready')
  if tonumber(format) >= 3 then start_tokens('new', 0) end
  return { 'made', text(NOW) }
end
local m, refusal = load_marker()
if refusal then return { 'conflict', text(NOW), refusal[3] } end
if text(m.format) ~= format and any_format == '' then
  return { 'conflict', text(NOW), 'the shard is kept in format ' .. text(m.format) }
end
if m.generation == GENERATION and m.shards == SHARDS and m.epoch == epoch then
  return { 'exists', text(NOW) }
end
return { 'conflict', text(NOW), 'the shard has a marker with other settings' }
