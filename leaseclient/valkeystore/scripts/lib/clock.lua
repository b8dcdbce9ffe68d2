-- Derives fencing tokens from the Valkey server's clock, for shards that have no registry to
-- reserve tokens in. See "Tokens from the clock" in the package documentation.

-- TOKENS_PER_MS converts a time to a fencing token, at one token per microsecond. No shard grants
-- leases that fast, so its tokens never overtake the clock.
local TOKENS_PER_MS = 1000

-- BLIND_STEP is how many tokens the floor skips when the clock is behind the known tokens. Such a
-- clock gives no upper bound for the tokens that Valkey may have lost, so the skip has to cover
-- them.
local BLIND_STEP = 1000000000

-- clock_lead returns the offset that is added to clock-derived tokens. The offset is needed when
-- the shard's epoch starts above the clock's token: tokens then count up from the start of the
-- epoch, beginning at the time of the generation. The marker's "lead" field preserves the offset
-- across recoveries.
local function clock_lead(m)
  local kept = number(redis.call('HGET', KEYS[1], 'lead')) or 0
  return math.max(kept, m.epoch_number * EPOCH_TOKENS - m.generation_number * TOKENS_PER_MS)
end

-- clock_token returns a token that is higher than any token the shard can have granted before the
-- given time. It returns 0 if that token would fall in the last epoch, so that a clock that is far
-- ahead can't exhaust the tokens.
local function clock_token(m, time) -- rare
  local token = time * TOKENS_PER_MS + clock_lead(m)
  return token <= MAX_NUMBER - EPOCH_TOKENS and token or 0
end

-- clocked reports whether the shard's latest token reservation came from the clock rather than from
-- a registry.
local function clocked(t) return string.sub(t.history, 1, #BY_CLOCK) == BY_CLOCK end

-- above_grants returns an upper bound for the tokens that the shard has granted since Valkey last
-- restarted, failed over or was recovered.
local function above_grants(m) -- rare
  if not clocked(m.tokens) then return m.tokens.ceiling end
  return math.max(m.tokens.ceiling, clock_token(m, NOW))
end

-- raise_floor raises the shard's token floor above every token that may have been granted so far.
-- It uses the server's clock, and the latest time and highest token that the client has seen. If
-- the clock-derived token isn't above all tokens known to the marker and the client, raise_floor
-- skips BLIND_STEP tokens instead and returns false.
--
-- It also sets the ceiling. The ceiling doesn't limit clock-derived tokens, but earlier releases
-- use it to choose the epoch of a recovery.
local function raise_floor(m, seen_time, seen_token)
  local t, range = m.tokens, clock_token(m, math.max(NOW, seen_time))
  local highest = math.max(t.floor, t.top, t.ceiling, seen_token, m.epoch_number * EPOCH_TOKENS - 1)
  t.floor = range > highest and range or math.min(highest + BLIND_STEP, MAX_NUMBER)
  t.ceiling, t.history = t.floor, BY_CLOCK .. history_name(m)
  save_tokens(t)
  return range > highest
end
