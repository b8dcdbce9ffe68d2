#!lua flags=allow-oom
-- Moves a shard on to the latest format. Its records stay as they are.
local dry = unpack(ARGV, 4) -- not empty to change nothing
local no, m = closed()
if no then return no end
if m.format == FORMAT then return { 'upgraded', text(NOW), 'before' } end
if dry == '' then set_format(FORMAT, m.shards, m.state) end
return { 'upgraded', text(NOW), 'first' }
