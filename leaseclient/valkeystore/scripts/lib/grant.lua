-- The steps for granting a lease: checking the lock, verifying its token counter, and storing the
-- new active lease.

-- ungrantable checks a lock that has no active lease for corruption that would make a grant unsafe,
-- and returns the reason if it finds any. Otherwise it returns nil, the number of commit log
-- entries, and the record of the most recently ended lease.
local function ungrantable(fence)
  local entries, _, corruption = load_log(fence)
  if corruption then return corruption end
  local last
  last, corruption = latest_ended(fence)
  if corruption then return corruption end
  if not fence and redis.call('EXISTS', lock('done'), lock('qtn')) > 0 then
    return 'fence: the counter is gone, its log is not'
  end
  return nil, entries, last
end

-- prove_counter verifies the lock's token counter against the registry before a grant, because a
-- server that has lost data could issue a token twice. It reads these arguments, starting at
-- ARGV[from]: the client's registry mode, the Valkey history in which the client read the registry,
-- the registry's highest token for the lock, and the requests that the registry has recorded.
--
-- On failure it returns an error reply. On success it returns nil, the list of those requests, and
-- the counter. The counter counts as verified only if the client has a registry.
local function prove_counter(m, fence, from)
  local registry_mode, asked_under, highest = unpack(ARGV, from, from + 2)
  local counter = own_counter(m, fence)
  if not ASKS_REGISTRY[registry_mode] or (fence and fence.proved == m.history) then return unproved(m, registry_mode), {}, counter end
  if asked_under ~= m.history then return { 'unproved', text(NOW), m.history } end
  highest = tonumber(highest)
  if highest > counter and not forgotten_earlier(m, registry_mode, highest) then return { 'regressed', text(NOW), text(counter) } end
  return nil, { unpack(ARGV, from + 3) }, math.max(counter, highest)
end

-- proof_mark returns the value to store in the counter record's "proved" field after prove_counter
-- has accepted the counter. The values are listed in tokens.lua.
local function proof_mark(m, fence, registry_mode)
  if ASKS_REGISTRY[registry_mode] then return m.history end
  return fence and not of_job(fence) and fence.proved or ''
end

-- set_counter sets the lock's token counter and its "proved" field, creating the counter record if
-- it doesn't exist.
local function set_counter(fence, token, proved)
  if fence then
    redis.call('HSET', lock('fence'), 'token', token, 'proved', proved)
  else
    redis.call('HSET', lock('fence'), 'v', '2', 'proved', proved, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'token', token,
      'hwm', '0', 'hwm_lease', '', 'seq', '0', 'log_bytes', '0', 'created_at', text(NOW))
  end
end

-- grant stores the record r as the lock's active lease, indexes it, and sets the token counter to
-- its token. It also stores a copy under the lease ID, unless the lease is a per-job lease that is
-- exempt from registration. For such a lease, the active record is instead retained for as long as
-- an idempotency record may refer to it.
local function grant(fence, r, proved, retention, reclamation)
  set_counter(fence, text(r.fencing_token), proved)
  redis.call('HSET', lock('lease'), named(r))
  local leaves_at = r.expires_at + tonumber(reclamation)
  if EXEMPT[proved] then
    leaves_at = math.max(leaves_at, NOW + retention)
  else
    write_evidence(r, retention)
  end
  redis.call('PEXPIREAT', lock('lease'), text(leaves_at))
  for _, name in ipairs(indexes(r)) do redis.call('ZADD', name, '0', DIGEST) end
end
