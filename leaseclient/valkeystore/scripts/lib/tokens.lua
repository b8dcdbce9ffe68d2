-- The choice of a grant's token, and the checks of a lease before it commits. The rules are in the
-- package documentation, under "Reserved tokens".
--
-- The field "proved" of a counter record is in one of five states:
--   <history>  The counter was verified against the registry under this replication id.
--   ''         The counter is not verified.
--   'jobs'     The lock has had only exempt leases: those of jobs, which need no registration.
--              It may be reclaimed.
--   'kept'     The latest lease is exempt, but the lock has had others. It is never reclaimed.
--   'watched'  The latest lease is a job's, and must be registered because the lock is shared.
--              A local lease has this state too, so that earlier versions refuse it after a restart.
--
-- Its transitions, where a job's grant means one in format 3:
--   job's grant (job_mark)     'watched' while the key "shared" exists. Otherwise a new counter and
--                              'jobs' get 'jobs', and every other state becomes 'kept'.
--   other grant (proof_mark)   <history> with a registry. Without one, a job's state becomes '', and
--                              the other states stay.
--   mark_local                 'watched'. unmark_local restores the <history> of the grant.
--   share_lock                 'jobs' becomes 'kept'.
--   prove.lua                  <history>. A job's state stays, unless the counter had to be raised.
--   raise.lua                  '' if it recreates the counter.

local EPOCH_TOKENS = 1099511627776

-- own_counter returns the highest token that a lock is known to have had.
local function own_counter(m, fence) return math.max(fence and fence.token or 0, m.epoch_number * EPOCH_TOKENS) end

-- safe_counter is own_counter, raised above the tokens that the store may have lost and those of reclaimed
-- locks. This is rule JUMP of e2e/model.
local function safe_counter(m, fence)
  local t = m.tokens
  if not t then return own_counter(m, fence) end
  return math.max(own_counter(m, fence), t.floor, fence and 0 or t.top)
end

-- history_name names a history of a shard in the registry. A recovery begins a new one.
local function history_name(m) return m.generation .. '-' .. m.history end

-- A client's registry mode is one of: reserving_registry, registry, clock, trust, none.
local ASKS_REGISTRY = { reserving_registry = true, registry = true }

-- reserves reports whether a client's tokens of a shard must be reserved.
local function reserves(m, registry_mode) return m.tokens ~= nil and (registry_mode == 'reserving_registry' or registry_mode == 'clock') end

-- BY_CLOCK precedes the name of a history whose tokens the clock has reserved. They have no ceiling.
local BY_CLOCK = 'clock:'

-- unreserved returns a refusal unless a reservation of the present history covers the token. The client then
-- reserves tokens and retries.
local function unreserved(m, registry_mode, token)
  if not reserves(m, registry_mode) then return nil end
  local t, name = m.tokens, history_name(m)
  local covered = t.history == name and token <= t.ceiling
  -- The clock leaves a registry's reservation alone, so that two kinds of clients do not replace each other's.
  if registry_mode == 'clock' then covered = t.history == BY_CLOCK .. name or t.history == name end
  if not covered then return { 'unreserved', text(NOW), text(token) } end
end

-- behind_client reports whether the shard may have lost the highest token that a client has received, and the
-- floor does not cover that token. See next_grant for "seen_in" and "seen".
local function behind_client(m, seen_in, seen, seen_token) -- rare
  if tonumber(seen_token) <= m.tokens.floor then return false end
  return seen_in ~= history_name(m) or tonumber(seen) > (number(redis.call('HGET', KEYS[1], 'grants')) or 0)
end

-- forgotten_earlier reports whether the store may safely have lost a token: it was granted in an earlier
-- history, and all later tokens are above it.
local function forgotten_earlier(m, registry_mode, token) return reserves(m, registry_mode) and token <= m.tokens.floor end

-- unproved returns a refusal if the server may have lost data and the client has no registry to check that.
local function unproved(m, registry_mode)
  if registry_mode == 'none' and m.history ~= m.trusted then
    return { 'unavailable', text(NOW), 'the lease store may have forgotten, and there is no registry to prove it by' }
  end
end

-- next_grant returns the shard's count of grants, including the next one. The client sends the highest
-- count that it has seen, with the name of that history. If the store has counted fewer, it has lost data
-- without a restart, and the second result is a refusal. With the clock, a higher floor heals that.
local function next_grant(m, seen_in, seen, registry_mode, seen_token)
  local grants = number(redis.call('HGET', KEYS[1], 'grants'))
  if not grants then return nil, { 'corrupt', text(NOW), 'marker: its count of grants is malformed' } end
  if registry_mode == 'clock' then
    if behind_client(m, seen_in, seen, seen_token) then return nil, { 'unreserved', text(NOW), seen_token } end
    return math.max(grants, seen_in == history_name(m) and tonumber(seen) or 0) + 1
  end
  if seen_in == history_name(m) and tonumber(seen) > grants then return nil, { 'went_back', text(NOW), text(seen - grants) } end
  return grants + 1
end

-- EXEMPT has the values of the field "proved" under which the latest lease needs no registration.
local EXEMPT = { jobs = true, kept = true }

-- of_job reports whether the lock's latest lease was granted to a job, exempt or not.
local function of_job(fence) return EXEMPT[fence.proved] or fence.proved == 'watched' end

-- local_since returns the history in which a local lease was granted, and nil for any other lease.
local function local_since(fence, lease_id) -- rare
  if fence.proved ~= 'watched' then return nil end
  local mark = redis.pcall('HMGET', lock('shared'), 'local', 'since')
  if mark[1] == lease_id and digest(mark[2], 40) then return mark[2] end
end

-- mark_local makes a new lease local. Its lock must be shared.
local function mark_local(m, lease_id) -- rare
  redis.call('HSET', lock('shared'), 'local', lease_id, 'since', m.history)
  redis.call('HSET', lock('fence'), 'proved', 'watched')
end

-- unmark_local makes a local lease an ordinary one.
local function unmark_local(since) -- rare
  redis.call('HDEL', lock('shared'), 'local', 'since')
  redis.call('HSET', lock('fence'), 'proved', since)
end

-- check_registration returns a refusal if the lease must be registered before it commits. "registered" is the
-- history under which the client last registered the lease.
local function check_registration(m, fence, lease, registry_mode, registered)
  local asks = ASKS_REGISTRY[registry_mode]
  if not asks and not reserves(m, registry_mode) then return unproved(m, registry_mode) end
  local refusal = unreserved(m, registry_mode, lease.fencing_token)
  if refusal then return refusal end
  -- Without a registry the client checks only the leases of earlier histories, by its own memory.
  if not asks and lease.fencing_token > m.tokens.floor then return nil end
  local exempt = reserves(m, registry_mode) and EXEMPT[fence.proved]
  local survivor = reserves(m, registry_mode) and lease.fencing_token <= m.tokens.floor and of_job(fence)
  if exempt and not survivor then return nil end
  if registered ~= m.history then
    local past = survivor and (local_since(fence, lease.lease_id) and 'unvouched' or 'survivor')
    return { 'unregistered', text(NOW), m.history, lease.request_id, exempt and 'exempt' or '', past or '', text(m.format) }
  end
end

-- The clock of a promoted replica may be behind that of the old primary by this much.
local CLOCK_MARGIN_MS = 3600 * 1000

-- share_lock requires all leases of the lock to be registered, for as long as a restart could revive a
-- lease that expires at "last". It is called for a lease that can end without its holder knowing.
local function share_lock(m, last) -- rare
  if not m.tokens then return end
  if not is(lock('shared'), 'hash') then redis.call('DEL', lock('shared')) end
  redis.call('HSET', lock('shared'), 'v', '1')
  keep(lock('shared'), last + CLOCK_MARGIN_MS - NOW)
  if redis.call('HGET', lock('fence'), 'proved') == 'jobs' then redis.call('HSET', lock('fence'), 'proved', 'kept') end
end

-- job_mark returns the new value of the field "proved" for the grant of a job's lease.
-- This is rule SHARED of e2e/model.
local function job_mark(fence)
  if redis.call('EXISTS', lock('shared')) == 1 then return 'watched' end
  return (not fence or fence.proved == 'jobs') and 'jobs' or 'kept'
end

-- predecessor_across returns the id of the lock's last lease before a jump of the tokens, provided that no forgotten
-- lease can have written in between. That is so in three cases: the last lease was granted in the present
-- history, the registry has just confirmed the counter, or a job's holder has released the lease in the
-- present history. Only the first end of a lease gets a row in the history. In other cases it returns ''.
local function predecessor_across(m, fence, last, confirmed) -- rare
  if not last or last.fencing_token ~= fence.token or last.fencing_token <= VOIDED then return '' end
  if last.acquired_at >= math.max(m.changed_number, GENERATED) then return last.lease_id end
  local released_since = last.in_row and number(last.ended_at) >= m.changed_number and of_job(fence)
  local of_api = not of_job(fence) or local_since(fence, last.lease_id)
  return (released_since or (confirmed == fence.token and of_api)) and last.lease_id or ''
end
