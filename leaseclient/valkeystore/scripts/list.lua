#!lua flags=allow-oom
-- Lists one page of this shard's active leases from an index. The page is ordered by lock digest,
-- which gives a stable order. Each index row is validated against its lease record, and leases that
-- have ended, are corrupt or don't belong in the index are omitted. The reply reports any
-- corruption, so that the client can raise an alert.
--
-- The arguments are:
--   * count: the maximum number of index rows to read.
--   * after: the last digest of the previous page, or empty for the first page.
--   * by: the index to read, which is "owner", "target" or "program".
--   * name: the principal for the "owner" index, or the target namespace for the "target" index.
local count, after,
  by, tenant, program,
  name, target = unpack(ARGV, 4)
local refusal = open_marker()
if refusal then return refusal end
refusal = check_deadline()
if refusal then return refusal end

local parts = index_part(tenant) .. index_part(program)
if by ~= 'program' then parts = parts .. index_part(name) end
if by == 'target' then parts = parts .. index_part(target) end
local key = index_of(by, parts)
if not is(key, 'zset') then return { 'corrupt', text(NOW), 'index: wrong type' } end

local from = '-'
if after ~= '' then from = '(' .. after end
local page = redis.call('ZRANGEBYLEX', key, from, '+', 'LIMIT', 0, count)
local out = { 'listed', text(NOW), page[#page] or '', text(#page), '' }
for _, digest in ipairs(page) do
  DIGEST = digest
  LOCK_KEY = LOCK_PREFIX .. digest
  local _, lease, corruption
  if string.match(digest, '^[0-9A-Za-z_-]+$') and #digest == 43 then
    _, lease, corruption = current()
  else
    corruption = 'index: a row names no lock'
  end
  if corruption then
    corrupt(corruption)
    out[5] = corruption
  elseif not lease then
    -- The lock has no active lease, so remove its stale index row. This can happen when the lease's
    -- Valkey key expired before any script retired the lease.
    redis.call('ZREM', key, digest)
  else
    local mine = false
    for _, index in ipairs(indexes(lease)) do mine = mine or index == key end
    if mine then with_record(out, lease) end
  end
end
return out
