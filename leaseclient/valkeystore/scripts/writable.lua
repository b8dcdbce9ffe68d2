#!lua
-- Reports whether this shard would accept a commit. The script writes nothing, but it declares the
-- same flags as begin.lua, so a server that is refusing writes refuses this script too. "replicas"
-- is how many replicas must be in sync.
local replicas,
  registry_mode = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
refusal = unproved(m, registry_mode) or registry_mode == 'none' and history_changed(m)
if registry_mode == 'clock' then refusal = history_changed(m) or unreserved(m, registry_mode, 0) end
if refusal then return refusal end
return { lacks_replicas(replication(), tonumber(replicas)) and 'lacks_replicas' or 'writable', text(NOW) }
