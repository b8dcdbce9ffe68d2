#!lua flags=allow-oom
-- Returns a lock's quarantined commits. If no commit IDs are given, it returns the metadata of all
-- of them. Otherwise it returns the metadata and the payloads of the given commits. The arguments
-- are the number of IDs, followed by the IDs.
local count, ids = unpack(ARGV, 6, 6), 6
local refusal = open_marker()
if refusal then return refusal end
local fence, corruption = load_fence(nil)
if corruption then return corrupt(corruption) end
if not is(lock('qtn'), 'hash') or not is(lock('qte'), 'hash') then return corrupt('log: wrong type') end
local out = { 'read', text(NOW), fence and fence.identity or '' }
local function add(id, meta, effect)
  if not fence or not parse_entry(meta) then return false end
  out[#out + 1] = id
  out[#out + 1] = meta
  out[#out + 1] = effect or ''
  return true
end
if count == '0' then
  local flat = redis.call('HGETALL', lock('qtn'))
  for i = 1, #flat, 2 do
    if not add(flat[i], flat[i + 1]) then return corrupt('log: a quarantined entry is damaged') end
  end
end
for i = 1, tonumber(count) do
  local id = ARGV[ids + i]
  local meta = redis.call('HGET', lock('qtn'), id)
  if meta and not add(id, meta, redis.call('HGET', lock('qte'), id)) then return corrupt('log: a quarantined entry is damaged') end
end
return out
