#!lua flags=no-writes
-- Lists the digests of up to "count" locks in this shard that have quarantined commits. "after" is
-- the last digest of the previous page, or empty for the first page.
local count, after = unpack(ARGV, 4)
local refusal = open_marker()
if refusal then return refusal end
local list = PREFIX .. 'aside'
if not is(list, 'zset') then return { 'corrupt', text(NOW), 'aside: wrong type' } end
local from = '-'
if after ~= '' then from = '(' .. after end
local out = { 'listed', text(NOW) }
for _, digest in ipairs(redis.call('ZRANGEBYLEX', list, from, '+', 'LIMIT', 0, tonumber(count))) do
  out[#out + 1] = digest
end
return out
