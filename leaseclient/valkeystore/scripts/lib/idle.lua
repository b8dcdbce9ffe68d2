-- Reclaiming locks that only jobs have leased. The sorted set "idle" has their digests, by the time
-- of their last grant.

-- A grant adds at most one lock and reclaims up to RECLAIM_STEP, so a list that is too long
-- shrinks.
local RECLAIM_STEP = 2

-- is_unshared reports whether StarIntel never shares the lock of an identity; see unshared.go.
local function is_unshared(identity) return string.find(identity, '^%["[^"]+","[^"]+","sidecars%-only",') ~= nil end

-- sharable_top returns a token that no reclaimed lock has exceeded, apart from unshared ones. The marker's field
-- "sharable" has a top of the shard and that token. It counts only while the top is the same, because earlier
-- versions raise the top alone.
local function sharable_top(m) -- rare
  if not m.tokens then return 0 end
  local top, token = string.match(redis.call('HGET', KEYS[1], 'sharable') or '', '^(%d+) (%d+)$')
  return top == text(m.tokens.top) and tonumber(token) or m.tokens.top
end

-- raise_top records the last token of a lock whose counter is gone.
local function raise_top(m, token, unshared) -- rare
  if not unshared then redis.call('HDEL', KEYS[1], 'sharable') end
  if token <= m.tokens.top then return end
  if unshared then redis.call('HSET', KEYS[1], 'sharable', text(token) .. ' ' .. text(sharable_top(m))) end
  m.tokens.top = token
  save_tokens(m.tokens)
end

-- lost_counter reports whether the lock's counter is missing although the lock was not reclaimed.
-- It then raises the shard's top, so that the next token of any new lock is above all reserved
-- tokens.
local function lost_counter(m, fence)
  if fence or not m.tokens or redis.pcall('ZREM', PREFIX .. 'idle', DIGEST) ~= 1 then return false end
  raise_top(m, above_grants(m))
  return true
end

-- needed reports whether the lock has a lease, a log, outcomes or a quarantine.
local function needed()
  return redis.call('EXISTS', lock('lease'), lock('logq'), lock('done'), lock('qtn')) > 0
end

-- reclaim_lock deletes the counter and the history of the lock, and returns its last token and
-- whether it is unshared. It returns nil if the lock is still in use, corrupt or spared, and 0 if the
-- lock can never be reclaimed.
local function reclaim_lock(m, spares_sharable) -- rare
  local fence, corruption = load_fence(nil)
  if corruption then return nil end
  if fence and fence.proved ~= 'jobs' then return 0 end
  if fence and spares_sharable and not is_unshared(fence.identity) then return nil end
  -- A lease that has expired stays in the store until a script reads it.
  if needed() and (select(3, current()) or needed()) then return nil end
  if not fence then return above_grants(m) end -- as in lost_counter
  redis.call('DEL', lock('fence'), lock('hist'), lock('brief'))
  return fence.token, is_unshared(fence.identity)
end

-- reclaim records that the lock was just used. If the shard then has more than "most" idle locks,
-- it reclaims the oldest ones. It changes DIGEST and LOCK_KEY, so it must be the script's last
-- step.
local function reclaim(m, most)
  local idle = PREFIX .. 'idle'
  redis.call('ZADD', idle, text(NOW), DIGEST)
  local excess = redis.call('ZCARD', idle) - tonumber(most)
  if excess <= 0 then return end
  -- An unshared grant spares the locks that StarIntel could share, see sharable_top. It does so only
  -- while the list has at most twice "most" locks.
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
