#!lua flags=allow-oom
-- Makes the later tokens of a shard higher than one that another store has granted. Formats 1 and 2 have no floor.
local token = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
if m.tokens and m.tokens.floor < tonumber(token) then
  m.tokens.floor = tonumber(token)
  save_tokens(m.tokens)
end
return { 'raised', text(NOW) }
