#!lua flags=no-writes
-- Returns the number of Valkey nodes, and whether note_nodes.lua has to update its record. The two
-- scripts are separate so that a server that is refusing writes still answers this one.
local m, refusal = load_marker()
if not m then return refusal end
local count, record = count_nodes()
return { record and 'changed' or 'counted', text(NOW), text(count) }
