#!lua flags=no-writes
-- Lists a shard's unfinished commits, grouped by lock and without their payloads. For each log
-- entry it returns the ID, the metadata and, for a batch, the commit headers.
--
-- "locks" limits the number of locks, and "commits" the number of commits per lock. A batch is
-- never split, so it can exceed that limit.
local locks, commits = unpack(ARGV, 4)
local refusal = open_marker()
if refusal then return refusal end
local list = PREFIX .. 'unsettled'
if not is(list, 'zset') then return { 'corrupt', text(NOW), 'unsettled: wrong type' } end
local out = { 'logged', text(NOW), text(redis.call('ZCARD', list)) }
for _, d in ipairs(redis.call('ZRANGE', list, 0, tonumber(locks) - 1)) do
  DIGEST, LOCK_KEY = d, LOCK_PREFIX .. d
  local fence, corruption = load_fence(nil)
  local entries, _
  if not corruption then entries, _, corruption = load_log(fence) end
  local rows, shown = {}, 0
  if not corruption then
    for _, id in ipairs(redis.call('ZRANGE', lock('logq'), 0, tonumber(commits) - 1)) do
      -- Stop as soon as enough commits are listed, because listing a batch requires reading its
      -- whole payload.
      if shown >= tonumber(commits) then break end
      local meta = redis.call('HGET', lock('logm'), id)
      local e = parse_entry(meta)
      if not e then corruption = 'log: an entry is damaged' end
      shown = shown + (e and open_in(e) or 1)
      rows[#rows + 1] = id
      rows[#rows + 1] = meta or ''
      rows[#rows + 1] = heads_of(id, meta)
    end
  end
  out[#out + 1] = d
  out[#out + 1] = corruption or ''
  out[#out + 1] = corruption and '' or fence.identity
  out[#out + 1] = corruption and '0' or text(commits_in(entries))
  out[#out + 1] = corruption and '0' or text(#rows / 3)
  if not corruption then
    for _, v in ipairs(rows) do out[#out + 1] = v end
  end
end
return out
