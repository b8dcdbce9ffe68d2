-- Reclaiming locks that only jobs have leased. The sorted set "idle" has their digests, by the time
-- of their last grant.

-- A grant adds at most one lock and reclaims up to RECLAIM_STEP, so a list that is too long
-- shrinks.
local RECLAIM_STEP = 2

-- lost_counter reports whether the lock's counter is missing although the lock was not reclaimed.
-- It then raises the shard's top, so that the next token of any new lock is above all reserved
-- tokens.
local function lost_counter(m, fence)
  if fence or not m.tokens or redis.pcall('ZREM', PREFIX .. 'idle', DIGEST) ~= 1 then return false end
  m.tokens.top = math.max(m.tokens.top, above_grants(m))
  save_tokens(m.tokens)
  return true
end

-- needed reports whether the lock has a lease, a log, outcomes or a quarantine.
local function needed()
  return redis.call('EXISTS', lock('lease'), lock('logq'), lock('done'), lock('qtn')) > 0
end

-- reclaim_lock deletes the counter and the history of the lock, and returns its last token. It
-- returns nil if the lock is still in use or corrupt, and 0 if the lock can never be reclaimed.
local function reclaim_lock(m) -- rare
  local fence, corruption = load_fence(nil)
  if corruption then return nil end
  if fence and fence.proved ~= 'jobs' then return 0 end
  -- A lease that has expired stays in the store until a script reads it.
  if needed() and (select(3, current()) or needed()) then return nil end
  if not fence then return above_grants(m) end -- as in lost_counter
  redis.call('DEL', lock('fence'), lock('hist'), lock('brief'))
  return fence.token
end

-- reclaim records that the lock was just used. If the shard then has more than "most" idle locks,
-- it reclaims the oldest ones. It changes DIGEST and LOCK_KEY, so it must be the script's last
-- step.
local function reclaim(m, most)
  local idle = PREFIX .. 'idle'
  redis.call('ZADD', idle, text(NOW), DIGEST)
  local excess = redis.call('ZCARD', idle) - tonumber(most)
  if excess <= 0 then return end
  for _, digest in ipairs(redis.call('ZRANGE', idle, 0, math.min(excess, RECLAIM_STEP) - 1)) do
    DIGEST, LOCK_KEY = digest, LOCK_PREFIX .. digest
    local token = reclaim_lock(m)
    if token then
      redis.call('ZREM', idle, digest)
    else
      redis.call('ZADD', idle, text(NOW), digest)
    end
    if token and token > m.tokens.top then
      m.tokens.top = token
      save_tokens(m.tokens)
    end
  end
end
