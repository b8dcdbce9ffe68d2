#!lua flags=no-writes
-- Lists the locks in this shard that scripts have found to be corrupt, with the reasons. It doesn't
-- read the shard's marker, so it works even if the namespace is closed or the marker is corrupt.
if not is(PREFIX .. 'corrupt', 'hash') then return { 'corrupt', text(NOW), 'the list of damaged locks: wrong type' } end
local out = { 'damaged', text(NOW) }
for _, v in ipairs(redis.call('HGETALL', PREFIX .. 'corrupt')) do out[#out + 1] = v end
return out
