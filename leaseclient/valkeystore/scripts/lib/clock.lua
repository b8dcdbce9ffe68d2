-- The range of tokens that the server's clock gives to a shard without a registry. The rules are in the
-- package documentation, under "Tokens from the clock".

-- No shard grants a token in every microsecond, so its tokens never overtake the clock.
local TOKENS_PER_MS = 1000

-- A clock that is behind proves nothing. The floor then skips this many tokens, which the store may have lost.
local BLIND_STEP = 1000000000

-- clock_lead returns how far the range is ahead of the clock. An epoch above the clock has a range of its own,
-- which begins with the generation. The marker's field "lead" keeps that distance across recoveries.
local function clock_lead(m)
  local kept = number(redis.call('HGET', KEYS[1], 'lead')) or 0
  return math.max(kept, m.epoch_number * EPOCH_TOKENS - m.generation_number * TOKENS_PER_MS)
end

-- clock_token returns a token above all that the shard can have granted before a time. It returns 0 for a
-- time in the last epoch, so that a clock far ahead does not use up the tokens.
local function clock_token(m, time) -- rare
  local token = time * TOKENS_PER_MS + clock_lead(m)
  return token <= MAX_NUMBER - EPOCH_TOKENS and token or 0
end

-- clocked reports whether the clock has made a shard's last reservation.
local function clocked(t) return string.sub(t.history, 1, #BY_CLOCK) == BY_CLOCK end

-- above_grants returns a token that no grant of the shard's present history exceeds.
local function above_grants(m) -- rare
  if not clocked(m.tokens) then return m.tokens.ceiling end
  return math.max(m.tokens.ceiling, clock_token(m, NOW))
end

-- raise_floor puts the floor of a shard above the clock, and above the time and the token that the client has
-- seen. It returns false if the clock is behind one of these, or behind the marker.
--
-- The ceiling limits nothing here. Earlier releases choose the epoch of a recovery by it.
local function raise_floor(m, seen_time, seen_token)
  local t, range = m.tokens, clock_token(m, math.max(NOW, seen_time))
  local highest = math.max(t.floor, t.top, t.ceiling, seen_token, m.epoch_number * EPOCH_TOKENS - 1)
  t.floor = range > highest and range or math.min(highest + BLIND_STEP, MAX_NUMBER)
  t.ceiling, t.history = t.floor, BY_CLOCK .. history_name(m)
  save_tokens(t)
  return range > highest
end
