-- Granting: the steps that make a record the active lease of its lock.

-- ungrantable checks a lock without an active lease for corruption, and returns the reason why no
-- lease may be granted. Otherwise it returns nil, the number of log entries, and the latest
-- terminal record.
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

-- prove_counter checks a counter against the registry before a grant, because a server that has
-- lost data could issue a token twice. From ARGV[from] on, the arguments are the client's
-- registry mode, the history under which the client read the registry, the registry's highest
-- token, and the requests that the registry knows.
--
-- It returns a refusal, or else nil, those requests, and the counter. Only a registry verifies that.
local function prove_counter(m, fence, from)
  local registry_mode, asked_under, highest = unpack(ARGV, from, from + 2)
  local counter = own_counter(m, fence)
  if not ASKS_REGISTRY[registry_mode] or (fence and fence.proved == m.history) then return unproved(m, registry_mode), {}, counter end
  if asked_under ~= m.history then return { 'unproved', text(NOW), m.history } end
  highest = tonumber(highest)
  if highest > counter and not forgotten_earlier(m, registry_mode, highest) then return { 'regressed', text(NOW), text(counter) } end
  return nil, { unpack(ARGV, from + 3) }, math.max(counter, highest)
end

-- proof_mark returns the new value of the field "proved" after prove_counter has accepted the
-- counter.
local function proof_mark(m, fence, registry_mode)
  if ASKS_REGISTRY[registry_mode] then return m.history end
  return fence and not of_job(fence) and fence.proved or ''
end

-- set_counter raises the counter of the lock, or creates it.
local function set_counter(fence, token, proved)
  if fence then
    redis.call('HSET', lock('fence'), 'token', token, 'proved', proved)
  else
    redis.call('HSET', lock('fence'), 'v', '2', 'proved', proved, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'token', token,
      'hwm', '0', 'hwm_lease', '', 'seq', '0', 'log_bytes', '0', 'created_at', text(NOW))
  end
end

-- grant stores a record as the active lease, and sets the counter to its token. A job's lease has
-- no separate evidence, so its record is kept for as long as a remembered result may refer to it.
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
