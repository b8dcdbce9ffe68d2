#!lua flags=allow-oom
-- Reserves the tokens of the present history by the server's clock. The client need not wait for the disk,
-- because the next history reads the clock again.
local seen_time, seen_token, seen_in, seen = unpack(ARGV, 4) -- see raise_floor and behind_client
local refusal, m = open_marker()
if refusal then return refusal end
refusal = history_changed(m)
if refusal then return refusal end
if not m.tokens then return { 'moved', text(NOW), 'the shard has an earlier format' } end
local t, lost = m.tokens, behind_client(m, seen_in, seen, seen_token)
local reserved = not unreserved(m, 'clock', 0)
if reserved and not lost then return { 'reserved', text(NOW), 'before' } end
-- Nothing is granted before the generation's time, so the floor can wait for a better clock.
if NOW < GENERATED then return { 'reserved', text(NOW), 'refused' } end

local first_history = (t.history == 'new' or t.history == 'upgraded') and m.history == m.trusted
if first_history and not lost then
  t.history = BY_CLOCK .. history_name(m)
  save_tokens(t)
  return { 'reserved', text(NOW), 'first' }
end
if reserved then
  -- The loss shows only now. Commits pause, and no grant names a predecessor from before it.
  redis.call('HSET', KEYS[1], 'changed_at', text(NOW))
else
  redis.call('HSET', KEYS[1], 'inherited', redis.call('HGET', KEYS[1], 'grants') or '0')
end
local by_clock = raise_floor(m, tonumber(seen_time), lost and tonumber(seen_token) or 0)
return { 'reserved', text(NOW), not by_clock and 'behind' or reserved and 'again' or 'raised' }
