#!lua flags=allow-oom
-- Reserves fencing tokens based on the server's clock, for the current Valkey history (the data
-- since the last restart or failover). The client needn't wait for this write to reach the disk,
-- because the reservation is made from the clock again after a restart. The arguments describe what
-- the client has seen; see raise_floor and behind_client.
local seen_time, seen_token, seen_in, seen = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
refusal = history_changed(m)
if refusal then return refusal end
if not m.tokens then return { 'moved', text(NOW), 'the shard has an earlier format' } end
local t, lost = m.tokens, behind_client(m, seen_in, seen, seen_token)
local reserved = not unreserved(m, 'clock', 0)
if reserved and not lost then return { 'reserved', text(NOW), 'before' } end
-- The clock is behind the last recovery. No lease can be granted until it catches up, so there is
-- no need to raise the token floor yet.
if NOW < GENERATED then return { 'reserved', text(NOW), 'refused' } end

local first_history = (t.history == 'new' or t.history == 'upgraded') and m.history == m.trusted
if first_history and not lost then
  t.history = BY_CLOCK .. history_name(m)
  save_tokens(t)
  return { 'reserved', text(NOW), 'first' }
end
if reserved then
  -- The client's token has revealed a data loss after tokens were already reserved. Treat it like a
  -- restart at this moment: commits pause, and new grants don't report an older lease as their
  -- predecessor.
  redis.call('HSET', KEYS[1], 'changed_at', text(NOW))
else
  redis.call('HSET', KEYS[1], 'inherited', redis.call('HGET', KEYS[1], 'grants') or '0')
end
local by_clock = raise_floor(m, tonumber(seen_time), lost and tonumber(seen_token) or 0)
return { 'reserved', text(NOW), not by_clock and 'behind' or reserved and 'again' or 'raised' }
