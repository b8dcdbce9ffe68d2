#!lua flags=allow-oom
-- Records that the present history is about to reserve tokens, and returns the shard's current
-- reservation. The marker's field "asked" lists this store's own past histories that the registry may
-- have recorded as the latest one.
local most = unpack(ARGV, 4) -- how many histories the field "asked" keeps
local refusal, m = open_marker()
if refusal then return refusal end
refusal = history_changed(m)
if refusal then return refusal end
if not m.tokens then return { 'moved', text(NOW), 'the shard has an earlier format' } end
local name, t, asked = history_name(m), m.tokens, {}
-- A registry that takes over from the clock knows none of the tokens that an earlier history has granted.
if clocked(t) and t.history ~= BY_CLOCK .. name then raise_floor(m, NOW, 0) end
for word in string.gmatch(redis.call('HGET', KEYS[1], 'asked') or '', '%S+') do
  if word ~= name then asked[#asked + 1] = word end
end
asked[#asked + 1] = name
asked = table.concat(asked, ' ', math.max(1, #asked - tonumber(most) + 1))
redis.call('HSET', KEYS[1], 'asked', asked)
return { 'reserving', text(NOW), name, asked, t.history, text(t.ceiling), text(t.floor), text(t.voided) }
