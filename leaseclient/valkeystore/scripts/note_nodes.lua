#!lua flags=allow-oom
-- Records the number of Valkey nodes in the shard's marker, from which it reaches the replicas.
local m, refusal = load_marker()
if not m then return refusal end
local _, record = count_nodes()
if record == '' then
  redis.call('HDEL', KEYS[1], 'nodes')
elseif record then
  redis.call('HSET', KEYS[1], 'nodes', record)
end
return { 'noted', text(NOW) }
