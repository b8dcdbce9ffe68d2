-- Loading a lock's active lease, and ending it once it has expired or been invalidated.

-- load_lease reads and validates the lock's active lease record. It returns nil if there is none,
-- and nil and a reason if the record is corrupt or belongs to another identity.
local function load_lease(fence)
  local key = lock('lease')
  local r, n = read_lease(key)
  if not r then return nil, 'lease: wrong type' end
  if n == 0 then return nil end
  if n ~= #FIELDS then return nil, 'lease: unknown or missing fields' end
  local corruption
  r, corruption = validate_record('lease', r, fence)
  if corruption then return nil, corruption end
  if r.state ~= 'active' then return nil, 'lease: not in state active' end
  -- The lease's token must equal the counter, unless the lease predates the last recovery. A
  -- recovery invalidates older leases and may raise the counter above their tokens.
  if r.acquired_at >= GENERATED then
    if r.fencing_token ~= fence.token then return nil, 'lease: its token is not the counter' end
    if fence.hwm == fence.token and fence.hwm_lease ~= r.lease_id then
      return nil, 'lease: the high-water mark belongs to another lease of the same token'
    end
  end
  local at = redis.call('PEXPIRETIME', key)
  if at < 0 then return nil, 'lease: it never leaves the store' end
  if at < r.expires_at then return nil, 'lease: it leaves the store before it ends' end
  return r
end

-- same reports whether the lease record r is unexpired and has the given lease ID, owner, instance
-- and fencing token.
local function same(r, lease_id, principal, instance, token)
  return r and r.expires_at > NOW and r.lease_id == lease_id and r.owner_principal_id == principal
    and r.service_instance_id == instance and text(r.fencing_token) == token
end

-- SEEN collects the expired leases that this call has retired, each as a list of values in the
-- order of FIELDS. The linker's epilogue adds them to the reply, so exactly one client reports each
-- expiry.
local SEEN = {}

-- anchor corrects a lease after the server's clock was set back. If the lease's last renewal is in
-- the future, anchor moves it to the current time, so that the lease expires within one TTL, which
-- is all that its holder expects. Without this, a dead holder would block the lock for as long as
-- the clock had been ahead.
local function anchor(r)
  if r.renewed_at <= NOW then return end
  r.acquired_at, r.renewed_at = math.min(r.acquired_at, NOW), NOW
  r.expires_at = math.min(NOW + r.ttl_ms, r.acquired_at + r.maximum_lifetime_ms)
  redis.call('HSET', lock('lease'), 'acquired_at', text(r.acquired_at), 'renewed_at', text(NOW), 'expires_at', text(r.expires_at))
end

-- lapse retires a lease as expired, or as revoked by a recovery if "void" is set. It returns a
-- reason if a corrupt key prevents that.
local function lapse(r, fence, void) -- rare
  local corruption = unretirable(r, fence)
  if corruption then return corruption end
  if void then
    retire(r, 'revoked', NOW, nil, { ended_by = 'recovery', reason = 'the lease store was recovered' })
    return nil
  end
  retire(r, 'expired', r.expires_at)
  SEEN[#SEEN + 1] = with_record({}, r)
  return nil
end

-- over retires the lease r if it has expired or been invalidated, for example by a recovery.
-- Recording this keeps the lease from becoming valid again if the clock goes back. It returns the
-- lease if it is still active, and nil otherwise. The second result is a reason if a corrupt key
-- prevented retiring the lease.
local function over(r, fence)
  if r then anchor(r) end
  local gone, fault = hook_ended(r, fence)
  if gone or fault then return nil, fault end
  local void = r and r.expires_at > NOW and (r.acquired_at < GENERATED or r.fencing_token <= VOIDED)
  if not r or (r.expires_at > NOW and not void) then return r end
  return nil, lapse(r, fence, void)
end

-- state_of returns the current state of a lease, given the state stored under its lease ID and the
-- lock's active lease r. A lease that is stored as active counts as expired unless it is r and r is
-- still valid.
local function state_of(lease_id, recorded, r)
  if recorded ~= 'active' then return recorded end
  if r and r.lease_id == lease_id and r.expires_at > NOW then return 'active' end
  return 'expired'
end

-- current returns the lock's counter record and its active lease, after retiring the lease if it
-- has expired or been invalidated. The third result is a reason if either record is corrupt.
local function current(canonical)
  local fence, corruption = load_fence(canonical)
  if corruption then return nil, nil, corruption end
  local lease
  lease, corruption = load_lease(fence)
  if corruption then return nil, nil, corruption end
  lease, corruption = over(lease, fence)
  return fence, lease, corruption
end

-- load_lock returns the same results as current(), and also checks that the identity sent by the
-- caller matches the stored identity.
local function load_lock() return current(IDENTITY) end
