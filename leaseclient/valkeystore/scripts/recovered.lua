#!lua flags=allow-oom
-- Reopens a shard at the end of its recovery.
--
-- The epoch is passed in the position where other scripts take the deadline. by_clock is "true" if
-- tokens are reserved from the server's clock instead of in a registry.
local epoch,
  by_clock = unpack(ARGV, 3)
local m, refusal = whole_marker()
if not m then return refusal end
if m.generation ~= GENERATION or m.shards ~= SHARDS then return { 'moved', text(NOW), 'this recovery is not the current one' } end
if tonumber(epoch) < m.epoch_number then return { 'conflict', text(NOW), 'an epoch is never lowered' } end
-- Leases acquired before the new generation's timestamp are invalid, so the shard must not reopen
-- until the clock has reached that time.
if NOW < m.generation_number then return { 'conflict', text(NOW), 'the clock is behind the generation of this recovery' } end
if m.state == 'ready' then return { 'ready', text(NOW), 'before' } end
if m.state ~= 'recovering' then return { 'conflict', text(NOW), 'the shard is not recovering' } end
if not went_on(m, (this_server())) then return { 'conflict', text(NOW), 'the lease store has changed while it was recovered: begin again' } end
set_state(m.format, 'ready', '')
-- Reset the token reservation. If the registry has lost earlier reservations, the recovery has
-- chosen an epoch above them, so no token can repeat.
if m.tokens then start_tokens('recovered', math.max(m.tokens.floor, m.tokens.top)) end
redis.call('HSET', KEYS[1], 'epoch', epoch)
m.epoch_number = tonumber(epoch)
if m.tokens and by_clock == 'true' then raise_floor(m, NOW, 0) end
return { 'ready', text(NOW), 'first' }
