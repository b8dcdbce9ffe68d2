#!lua flags=no-writes
-- Reads the marker of one shard, so that a client learns the layout of the namespace
-- and the store's time. If the generation is "any", the marker is read in every
-- state.
local m, refusal
if GENERATION == 'any' then m, refusal = whole_marker() else m, refusal = load_marker() end
if not m then return refusal end
-- "forgetful" means that the server may have lost data. "unknown" means that it has
-- not, but that the marker's description of it is out of date.
local server = this_server()
local change = not went_on(m, server) and 'forgetful' or m.server ~= server and 'unknown' or 'none'
return { 'ready', text(NOW), m.generation, m.shards, m.epoch, m.state, m.why, m.history, m.trusted, m.changed_at, change,
  text(m.format), text(m.tokens and m.tokens.ceiling or 0),
  m.tokens and m.tokens.history or '', text(clock_token(m, NOW)), text(clock_lead(m)), redis.call('HGET', KEYS[1], 'starintel') or '' }
