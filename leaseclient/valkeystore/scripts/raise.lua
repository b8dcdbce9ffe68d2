#!lua flags=allow-oom
-- Recovers one lock, as part of a recovery of the namespace. It raises the lock's counter to the
-- given token, without ever lowering it, and ends the lock's lease. A missing counter is recreated.
-- A corrupt lease record is deleted, because the recovery invalidates the lease anyway. A lock that
-- has only had per-job leases is deleted if its counter is missing or corrupt.
--
-- "canonical" is the lock's identity, or empty if it is unknown. If the generation argument is
-- "any", this is a dry run, which works in every state of the namespace.
local canonical, token = unpack(ARGV, 6)
token = tonumber(token)
local accepted = token
local dry = GENERATION == 'any'
local m, refusal = whole_marker()
if dry then
  GENERATED = MAX_NUMBER
else
  if not m then return refusal end
  if m.state ~= 'recovering' or m.generation ~= GENERATION then return { 'moved', text(NOW), 'this recovery is not the current one' } end
  GENERATED = m.generation_number
end

-- refused returns the error reply for a corrupt lock. Unless this is a dry run, it also adds the
-- lock to the shard's list of corrupt locks.
local function refused(what)
  if dry then return { 'corrupt', text(NOW), what } end
  return corrupt(what)
end
if canonical == '' then canonical = nil end

-- remains reconstructs the fields of a lost counter record from the commit log: the last position,
-- the total size, and the highest token with its lease ID. It returns nil if the log is corrupt
-- too.
local function remains()
  if not is(lock('logm'), 'hash') or not is(lock('done'), 'hash') then return nil end
  local r = { seq = 0, bytes = 0, token = 0, lease_id = '' }
  local metas, endings = redis.call('HGETALL', lock('logm')), redis.call('HGETALL', lock('done'))
  for i = 2, #metas, 2 do
    local e = parse_entry(metas[i])
    if not e then return nil end
    r.seq, r.bytes = math.max(r.seq, e.seq + (e.count or 1) - 1), r.bytes + e.bytes
    if e.token >= r.token then r.token, r.lease_id = e.token, e.lease_id end
  end
  for i = 2, #endings, 2 do
    local e = parse_ending(endings[i])
    if not e then return nil end
    -- A batch's outcome is "=" plus one mark per commit, and each commit has its own log position.
    r.seq = math.max(r.seq, e.seq + (OUTCOMES[e.outcome] and 0 or #e.outcome - 2))
  end
  return r
end

local fault = hook_corruption()
if fault then return refused(fault) end
local fence, corruption = load_fence(canonical)
local was, removed = 0, ''
local listed = is(PREFIX .. 'corrupt', 'hash') and redis.call('HEXISTS', PREFIX .. 'corrupt', DIGEST) == 1
if fence then
  was = fence.token
  -- The lease history is only informational, so it is safe to delete if it is corrupt.
  local what = listed and each_ended(fence, function() return false end)
  if what then
    removed = what
    if not dry then redis.call('DEL', lock('hist'), lock('brief')) end
  end
  local lease
  lease, corruption = load_lease(fence)
  if not corruption and not dry then lease, corruption = over(lease, fence) end
  if corruption then
    removed = corruption
    if not dry then redis.call('DEL', lock('lease')) end
  end
  if was < token and not dry then redis.call('HSET', lock('fence'), 'token', text(token)) end
  -- The "done" and "doneq" keys together hold the commit outcomes, and both have a TTL. An
  -- eviction, or a clock that was ahead, may have removed only one of them. The remaining key is
  -- useless by itself, so delete it.
  local endings, order = redis.pcall('HLEN', lock('done')), redis.pcall('ZCARD', lock('doneq'))
  if type(endings) == 'number' and type(order) == 'number' and endings ~= order then
    if removed == '' then removed = 'log: its endings and their order contradict each other' end
    if not dry then redis.call('DEL', lock('done'), lock('doneq')) end
  end
elseif not canonical and m and m.tokens and (corruption or listed) then
  -- The registry doesn't know the lock's identity, so the counter can't be recreated. Deleting the
  -- lock is safe, because its next token will be higher than all reserved tokens.
  if redis.call('EXISTS', lock('logm'), lock('done'), lock('qtn')) > 0 then
    return refused(corruption or 'fence: the counter is gone, its log is not')
  end
  removed, token = corruption or 'fence: the counter is gone', 0
  if not dry then redis.call('DEL', lock('fence'), lock('lease'), lock('hist'), lock('brief')) end
else
  local r = remains()
  if corruption or r == nil then
    if not canonical or r == nil then return refused(corruption or 'log: an entry is damaged') end
    local last = redis.pcall('HGET', lock('fence'), 'token')
    token = math.max(token, type(last) == 'string' and number(last) or 0)
  end
  token = math.max(token, r.token)
  if not canonical or token == 0 then return { 'unknown', text(NOW) } end
  if not dry then
    if not is(lock('lease'), 'none') then
      removed = 'lease: there is no counter'
      redis.call('DEL', lock('lease'))
    end
    redis.call('DEL', lock('fence'))
    redis.call('HSET', lock('fence'), 'v', '2', 'proved', '', 'lock_key', LOCK_KEY, 'identity', canonical, 'token', text(token),
      'hwm', text(r.token), 'hwm_lease', r.lease_id, 'seq', text(r.seq), 'log_bytes', text(r.bytes), 'created_at', text(NOW))
  end
end
-- If the counter was behind the given token, note in the marker that data was lost; see
-- recovering.lua.
if not dry and was < accepted and m.why == 'none' then set_state(m.format, m.state, 'counter') end
if not dry then hook_raise(math.max(was, token)) end
if not dry and is(PREFIX .. 'corrupt', 'hash') then redis.call('HDEL', PREFIX .. 'corrupt', DIGEST) end
return { 'raised', text(NOW), text(was), text(math.max(was, token)), removed }
