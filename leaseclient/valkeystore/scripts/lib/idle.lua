-- Reclaims (deletes) idle locks that have only ever had per-job leases. The shard's "idle" sorted
-- set holds the digests of those locks, ordered by the time of their last grant.

-- RECLAIM_STEP is the most locks that one grant reclaims. A grant adds at most one lock to the
-- "idle" set, so a set that is over its limit shrinks.
local RECLAIM_STEP = 2

-- is_unshared reports whether an identity is in the "sidecars-only" target namespace, whose locks
-- are never shared with StarIntel; see unshared.go.
local function is_unshared(identity) return string.find(identity, '^%["[^"]+","[^"]+","sidecars%-only",') ~= nil end

-- sharable_top returns an upper bound for the tokens of those reclaimed locks that StarIntel could
-- share. The marker's "sharable" field stores this bound, together with the shard's "top" (the
-- bound for all reclaimed locks) at the time of writing. Earlier releases raise "top" without
-- updating the field, so if the two disagree, "top" is returned instead.
local function sharable_top(m) -- rare
  if not m.tokens then return 0 end
  local top, token = string.match(redis.call('HGET', KEYS[1], 'sharable') or '', '^(%d+) (%d+)$')
  return top == text(m.tokens.top) and tonumber(token) or m.tokens.top
end

-- raise_top records the last token of a lock whose counter no longer exists, by raising the shard's
-- "top". A lock without a counter starts above "top", so it can't repeat a token.
local function raise_top(m, token, unshared) -- rare
  if not unshared then redis.call('HDEL', KEYS[1], 'sharable') end
  if token <= m.tokens.top then return end
  if unshared then redis.call('HSET', KEYS[1], 'sharable', text(token) .. ' ' .. text(sharable_top(m))) end
  m.tokens.top = token
  save_tokens(m.tokens)
end

-- lost_counter reports whether the lock's counter has disappeared although the lock is still in the
-- "idle" set, and so wasn't reclaimed. The lock's last token is then unknown, so lost_counter
-- raises the shard's "top" to cover every token that may have been granted. Any lock without a
-- counter will start above that value.
local function lost_counter(m, fence)
  if fence or not m.tokens or redis.pcall('ZREM', PREFIX .. 'idle', DIGEST) ~= 1 then return false end
  raise_top(m, above_grants(m))
  return true
end

-- needed reports whether the lock is still in use: it has a lease, commit log entries, recorded
-- commit outcomes or quarantined commits.
local function needed()
  return redis.call('EXISTS', lock('lease'), lock('logq'), lock('done'), lock('qtn')) > 0
end

-- reclaim_lock deletes the lock's counter and lease history. It returns the lock's last token, and
-- whether the lock is one that StarIntel never shares. It returns 0 if the lock can never be
-- reclaimed. It returns nil if the lock is in use or corrupt, or if spares_sharable is set and
-- StarIntel could share the lock.
local function reclaim_lock(m, spares_sharable) -- rare
  local fence, corruption = load_fence(nil)
  if corruption then return nil end
  if fence and fence.proved ~= 'jobs' then return 0 end
  if fence and spares_sharable and not is_unshared(fence.identity) then return nil end
  -- An expired lease stays in Valkey until a script reads it, so let current() retire it, and then
  -- check again whether the lock is in use.
  if needed() and (select(3, current()) or needed()) then return nil end
  if not fence then return above_grants(m) end -- The counter was lost; see lost_counter.
  redis.call('DEL', lock('fence'), lock('hist'), lock('brief'))
  return fence.token, is_unshared(fence.identity)
end

-- reclaim records in the "idle" set that the current lock was just used. If the set then has more
-- than "most" locks, it reclaims the least recently used ones. It overwrites DIGEST and LOCK_KEY,
-- so it must be the script's last step.
local function reclaim(m, most)
  local idle = PREFIX .. 'idle'
  redis.call('ZADD', idle, text(NOW), DIGEST)
  local excess = redis.call('ZCARD', idle) - tonumber(most)
  if excess <= 0 then return end
  -- A grant on a lock that StarIntel never shares doesn't reclaim locks that StarIntel could share,
  -- because that would raise sharable_top and block adoptions. This exception no longer applies
  -- once the set has more than twice "most" locks.
  local spares_sharable = is_unshared(IDENTITY) and excess <= tonumber(most)
  for _, digest in ipairs(redis.call('ZRANGE', idle, 0, math.min(excess, RECLAIM_STEP) - 1)) do
    DIGEST, LOCK_KEY = digest, LOCK_PREFIX .. digest
    local token, unshared = reclaim_lock(m, spares_sharable)
    if token then
      redis.call('ZREM', idle, digest)
    else
      redis.call('ZADD', idle, text(NOW), digest)
    end
    if token and token > 0 then raise_top(m, token, unshared) end
  end
end
