#!lua flags=allow-oom
-- Lists the jobs that are waiting for a lock, as fields and values of its "turns" hash. It includes
-- the requeue markers, and the sidecar reports that haven't expired. See lib/turns.lua.
local refusal = open_marker()
if refusal then return refusal end
local out = { 'read', text(NOW) }
for name, value in pairs(hash(lock('turns')) or {}) do
  local kind = string.sub(name, 1, 2)
  local left = (tonumber(string.match(value, '^%d+ (%d+)$') or '') or 0) - NOW
  if kind == 'r:' or kind == 'w:' and left > 0 and left <= AHEAD_MS then
    out[#out + 1] = name
    out[#out + 1] = value
  end
end
return out
