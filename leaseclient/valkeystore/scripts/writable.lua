#!lua
-- Says whether the server of this shard would accept a commit. The script writes nothing. It has the
-- flags of begin.lua, so a server that refuses writes refuses it, too.
local replicas = unpack(ARGV, 4) -- how many must be near
return { lacks_replicas(replication(), tonumber(replicas)) and 'lacks_replicas' or 'writable', text(NOW) }
