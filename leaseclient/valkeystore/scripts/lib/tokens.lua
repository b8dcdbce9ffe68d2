-- Choosing the fencing token for a new lease, and checking whether a lease must be recorded in the
-- registry before it commits. See "Reserved tokens" in the package documentation.
--
-- The "proved" field of a lock's counter record has one of five values:
--   <history>  The counter was verified against the registry under this replication ID.
--   ''         The counter hasn't been verified.
--   'jobs'     The lock has only ever had exempt leases, which are per-job leases that need no
--              registration. The lock may be reclaimed.
--   'kept'     The latest lease is exempt, but the lock has had other kinds of leases. The lock is
--              never reclaimed.
--   'watched'  The latest lease is a per-job lease that must be registered, because the lock's
--              "shared" key exists. A local lease uses this value too, so that earlier releases
--              refuse the lease after a restart.
--
-- The value changes as follows:
--   * Granting a per-job lease in format 3 (job_mark) sets 'watched' if the "shared" key exists.
--     Otherwise it sets 'jobs' if the counter is new or already 'jobs', and 'kept' in all other
--     cases.
--   * Granting any other lease (proof_mark) sets <history> if the client has a registry. Without a
--     registry, it resets 'jobs', 'kept' and 'watched' to '', and leaves other values unchanged.
--   * mark_local sets 'watched'. unmark_local restores the <history> in which the lease was
--     granted.
--   * share_lock changes 'jobs' to 'kept'.
--   * prove.lua sets <history>. It leaves 'jobs', 'kept' and 'watched' unchanged unless it has to
--     raise the counter.
--   * raise.lua sets '' if it recreates the counter.

local EPOCH_TOKENS = 1099511627776

-- own_counter returns the lock's token counter, or the start of the shard's epoch if that is
-- higher.
local function own_counter(m, fence) return math.max(fence and fence.token or 0, m.epoch_number * EPOCH_TOKENS) end

-- safe_counter returns the value that the lock's next fencing token must exceed. In addition to the
-- lock's own counter, it covers the tokens that Valkey may have lost in a restart or failover and,
-- for a lock without a counter, the tokens of reclaimed locks. This is rule JUMP of e2e/model.
local function safe_counter(m, fence)
  local t = m.tokens
  if not t then return own_counter(m, fence) end
  return math.max(own_counter(m, fence), t.floor, fence and 0 or t.top)
end

-- history_name returns the name by which the registry knows the shard's current Valkey history (the
-- data since the last restart or failover). The name includes the generation, so a recovery also
-- starts a new history.
local function history_name(m) return m.generation .. '-' .. m.history end

-- ASKS_REGISTRY is the set of registry modes in which the client has a registry to query. The other
-- modes are "clock", "trust" and "none".
local ASKS_REGISTRY = { reserving_registry = true, registry = true }

-- reserves reports whether tokens must be reserved before they are granted. That is the case in
-- format 3, if the client reserves tokens in a registry or from the clock.
local function reserves(m, registry_mode) return m.tokens ~= nil and (registry_mode == 'reserving_registry' or registry_mode == 'clock') end

-- BY_CLOCK is the prefix of a reservation's history name when the tokens were reserved from the
-- server's clock. The ceiling doesn't apply to such tokens.
local BY_CLOCK = 'clock:'

-- unreserved returns an error reply if the token must be reserved, but isn't covered by a
-- reservation made since the last restart, failover or recovery. The client then reserves tokens
-- and retries.
local function unreserved(m, registry_mode, token)
  if not reserves(m, registry_mode) then return nil end
  local t, name = m.tokens, history_name(m)
  local covered = t.history == name and token <= t.ceiling
  -- A client that uses the clock also accepts a reservation from a registry. Otherwise the two
  -- kinds of clients would keep replacing each other's reservations.
  if registry_mode == 'clock' then covered = t.history == BY_CLOCK .. name or t.history == name end
  if not covered then return { 'unreserved', text(NOW), text(token) } end
end

-- behind_client reports whether the shard may have lost seen_token, the highest token that the
-- client has received, and the token floor is still below that token. "seen" is the highest grant
-- count that the client has seen, and "seen_in" is the Valkey history of that count.
local function behind_client(m, seen_in, seen, seen_token) -- rare
  if tonumber(seen_token) <= m.tokens.floor then return false end
  return seen_in ~= history_name(m) or tonumber(seen) > (number(redis.call('HGET', KEYS[1], 'grants')) or 0)
end

-- forgotten_earlier reports whether it is harmless that Valkey has lost a token. It is harmless if
-- tokens are reserved and the token is at or below the floor, because every new token is then
-- higher.
local function forgotten_earlier(m, registry_mode, token) return reserves(m, registry_mode) and token <= m.tokens.floor end

-- unproved returns an error reply if the server may have lost data, and the client has no registry
-- to check against and isn't configured to trust the server.
local function unproved(m, registry_mode)
  if registry_mode == 'none' and m.history ~= m.trusted then
    return { 'unavailable', text(NOW), 'the lease store may have forgotten, and there is no registry to prove it by' }
  end
end

-- next_grant returns the shard's grant count, including the grant that is about to be made. The
-- client sends the highest count that it has seen ("seen") and the Valkey history of that count
-- ("seen_in"). A lower stored count in the same history means that Valkey has lost data without a
-- restart, so next_grant returns nil and an error reply. With clock-derived tokens, the reply makes
-- the client raise the token floor, after which grants can continue.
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

-- EXEMPT is the set of values of the counter record's "proved" field that exempt the lock's latest
-- lease from being recorded in the registry.
local EXEMPT = { jobs = true, kept = true }

-- of_job reports whether the counter record marks the lock's latest lease as a per-job lease,
-- whether or not it is exempt from registration. It is also true for a local lease, which uses the
-- same mark.
local function of_job(fence) return EXEMPT[fence.proved] or fence.proved == 'watched' end

-- local_since returns the Valkey history in which a local lease was granted, or nil if the lease
-- isn't local. See "Local leases" in the package documentation.
local function local_since(fence, lease_id) -- rare
  if fence.proved ~= 'watched' then return nil end
  local mark = redis.pcall('HMGET', lock('shared'), 'local', 'since')
  if mark[1] == lease_id and digest(mark[2], 40) then return mark[2] end
end

-- mark_local marks a newly granted lease as local, which lets its holder release it without writing
-- to the registry. share_lock must already have created the lock's "shared" key.
local function mark_local(m, lease_id) -- rare
  redis.call('HSET', lock('shared'), 'local', lease_id, 'since', m.history)
  redis.call('HSET', lock('fence'), 'proved', 'watched')
end

-- unmark_local turns a local lease into an ordinary lease. "since" is the Valkey history in which
-- the lease was granted.
local function unmark_local(since) -- rare
  redis.call('HDEL', lock('shared'), 'local', 'since')
  redis.call('HSET', lock('fence'), 'proved', since)
end

-- check_registration returns an error reply if the lease may not commit yet, because the client
-- must first register the lease or reserve tokens, or can't rule out data loss. "registered" is the
-- Valkey history in which the client last registered the lease.
local function check_registration(m, fence, lease, registry_mode, registered)
  local asks = ASKS_REGISTRY[registry_mode]
  if not asks and not reserves(m, registry_mode) then return unproved(m, registry_mode) end
  local refusal = unreserved(m, registry_mode, lease.fencing_token)
  if refusal then return refusal end
  -- A client without a registry only checks leases from before the last restart or failover,
  -- against its own memory of which leases have ended. Newer leases need no check.
  if not asks and lease.fencing_token > m.tokens.floor then return nil end
  local exempt = reserves(m, registry_mode) and EXEMPT[fence.proved]
  local survivor = reserves(m, registry_mode) and lease.fencing_token <= m.tokens.floor and of_job(fence)
  if exempt and not survivor then return nil end
  if registered ~= m.history then
    local past = survivor and (local_since(fence, lease.lease_id) and 'unvouched' or 'survivor')
    return { 'unregistered', text(NOW), m.history, lease.request_id, exempt and 'exempt' or '', past or '', text(m.format) }
  end
end

-- CLOCK_MARGIN_MS is how far the clock of a promoted replica may lag behind the old primary's
-- clock.
local CLOCK_MARGIN_MS = 3600 * 1000

-- share_lock creates or extends the lock's "shared" key, which forces every lease on the lock to be
-- recorded in the registry. It is called for a lease that can end without its holder's knowledge.
-- "last" is when that lease expires, and the key lasts as long as a restart or failover could bring
-- the lease back.
local function share_lock(m, last) -- rare
  if not m.tokens then return end
  if not is(lock('shared'), 'hash') then redis.call('DEL', lock('shared')) end
  redis.call('HSET', lock('shared'), 'v', '1')
  keep(lock('shared'), last + CLOCK_MARGIN_MS - NOW)
  if redis.call('HGET', lock('fence'), 'proved') == 'jobs' then redis.call('HSET', lock('fence'), 'proved', 'kept') end
end

-- job_mark returns the value to store in the counter record's "proved" field when a per-job lease
-- is granted. While the lock's "shared" key exists, the value is 'watched', which forces the lease
-- to be registered. This is rule SHARED of e2e/model.
local function job_mark(fence)
  if redis.call('EXISTS', lock('shared')) == 1 then return 'watched' end
  return (not fence or fence.proved == 'jobs') and 'jobs' or 'kept'
end

-- predecessor_across returns the ID of the lock's previous lease when the tokens have jumped to a
-- new floor. The jump hides whether Valkey lost another lease in between, so the ID is only
-- returned if no lost lease can have written anything. That is certain in three cases:
--   * The previous lease was granted after the last restart, failover or recovery.
--   * The previous lease isn't a per-job lease, and the registry has just confirmed the counter.
--   * The previous lease is a per-job lease that its holder released after the last restart or
--     failover. A row in the "brief" list shows this, because a row is only written the first time
--     a lease ends.
--
-- In all other cases it returns ''.
local function predecessor_across(m, fence, last, confirmed) -- rare
  if not last or last.fencing_token ~= fence.token or last.fencing_token <= VOIDED then return '' end
  if last.acquired_at >= math.max(m.changed_number, GENERATED) then return last.lease_id end
  local released_since = last.in_row and number(last.ended_at) >= m.changed_number and of_job(fence)
  local of_api = not of_job(fence) or local_since(fence, last.lease_id)
  return (released_since or (confirmed == fence.token and of_api)) and last.lease_id or ''
end
