#!lua flags=allow-oom
-- Returns a lock's identity and the metadata of its unfinished commits, without their payloads.
local count = unpack(ARGV, 6)
local refusal = open_marker()
if refusal then return refusal end
local fence, corruption = load_fence(nil)
if corruption then return corrupt(corruption) end
local entries, _
entries, _, corruption = load_log(fence)
if corruption then return corrupt(corruption) end
local out = { 'read', text(NOW), fence and fence.identity or '', text(commits_in(entries)) }
for _, id in ipairs(redis.call('ZRANGE', lock('logq'), 0, tonumber(count) - 1)) do
  local meta = redis.call('HGET', lock('logm'), id)
  if not parse_entry(meta) then return corrupt('log: an entry is damaged') end
  out[#out + 1] = id
  out[#out + 1] = meta
  out[#out + 1] = heads_of(id, meta)
end
return out
