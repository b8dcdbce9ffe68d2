#!lua flags=allow-oom
-- Upgrades a shard to the latest storage format. Only the shard's marker changes.
--
-- "history" is the Valkey history in which the client read the registry, or empty for a dry run.
-- "highest" is the registry's highest token for this shard, or empty if there is no registry.
local history,
  highest = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
if m.format == FORMAT then return { 'upgraded', text(NOW), 'before', m.history } end
refusal = history_changed(m)
if refusal then return refusal end
if history == '' then return { 'upgraded', text(NOW), 'first', m.history } end
if history ~= m.history then return { 'unavailable', text(NOW), 'the lease store has restarted meanwhile: run the upgrade again' } end
set_format(FORMAT, m.shards, m.state)
start_tokens(highest == '' and 'new' or 'upgraded', tonumber(highest) or 0)
return { 'upgraded', text(NOW), 'first', m.history }
