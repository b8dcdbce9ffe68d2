#!lua flags=allow-oom
-- Raises the shard's token floor, so that all future fencing tokens are higher than a token that
-- another store has granted. It does nothing in formats 1 and 2, which have no floor.
local token = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
if m.tokens and m.tokens.floor < tonumber(token) then
  m.tokens.floor = tonumber(token)
  save_tokens(m.tokens)
end
return { 'raised', text(NOW) }
