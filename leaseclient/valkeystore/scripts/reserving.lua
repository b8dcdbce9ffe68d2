#!lua flags=allow-oom
-- Records that the current Valkey history (the data since the last restart or failover) is about to
-- reserve tokens, and returns the shard's existing reservation. The marker's "asked" field lists
-- the histories in this data's own past that the registry may have recorded as the last to reserve.
-- "most" limits the length of that list.
local most = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
refusal = history_changed(m)
if refusal then return refusal end
if not m.tokens then return { 'moved', text(NOW), 'the shard has an earlier format' } end
local name, t, asked = history_name(m), m.tokens, {}
-- When a shard switches from clock-derived tokens to a registry, the registry doesn't know the
-- tokens granted before the last restart or failover. Raise the floor above them first.
if clocked(t) and t.history ~= BY_CLOCK .. name then raise_floor(m, NOW, 0) end
for word in string.gmatch(redis.call('HGET', KEYS[1], 'asked') or '', '%S+') do
  if word ~= name then asked[#asked + 1] = word end
end
asked[#asked + 1] = name
asked = table.concat(asked, ' ', math.max(1, #asked - tonumber(most) + 1))
redis.call('HSET', KEYS[1], 'asked', asked)
return { 'reserving', text(NOW), name, asked, t.history, text(t.ceiling), text(t.floor), text(t.voided) }
