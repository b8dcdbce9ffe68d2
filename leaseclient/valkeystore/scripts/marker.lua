#!lua flags=no-writes
-- Returns a shard's marker (its metadata) and the server's time, from which a client learns the
-- namespace's layout. The shard must be ready for use, unless the generation argument is "any".
local m, refusal
if GENERATION == 'any' then m, refusal = whole_marker() else m, refusal = load_marker() end
if not m then return refusal end
-- Compare the running server with the one recorded in the marker. "forgetful" means that the server
-- may have lost data. "unknown" means that it hasn't, but that the marker's description of the
-- server is out of date.
local server = this_server()
local change = not went_on(m, server) and 'forgetful' or m.server ~= server and 'unknown' or 'none'
return { 'ready', text(NOW), m.generation, m.shards, m.epoch, m.state, m.why, m.history, m.trusted, m.changed_at, change,
  text(m.format), text(m.tokens and m.tokens.ceiling or 0),
  m.tokens and m.tokens.history or '', text(clock_token(m, NOW)), text(clock_lead(m)), redis.call('HGET', KEYS[1], 'starintel') or '' }
