-- What makes a record the active lease of its lock.

-- ungrantable says what is damaged of a lock without an active lease. Nothing is granted
-- over it. The further results are how many entries the log has, and the latest terminal record.
local function ungrantable(fence)
  local entries, _, damage = load_log(fence)
  if damage then return damage end
  local last
  last, damage = latest_ended(fence)
  if damage then return damage end
  if not fence and redis.call('EXISTS', lock('done'), lock('qtn')) > 0 then
    return 'fence: the counter is gone, its log is not'
  end
  return nil, entries, last
end

-- prove_counter answers a grant whose counter the witness must prove first: a server that may
-- have forgotten could give a token out twice. So may one that has lost this counter alone.
-- The arguments from a place on are the witness (registry, none or trust), the history
-- under which it was asked, the highest token that it knows, and the requests that it
-- knows of. Those are the second result.
local function prove_counter(m, fence, counter, from)
  local witness, asked_under, highest = unpack(ARGV, from, from + 2)
  if witness == 'registry' then
    if not fence or fence.proved ~= m.history then
      if asked_under ~= m.history then return { 'unproved', text(NOW), m.history } end
      if tonumber(highest) > counter then return { 'regressed', text(NOW), text(counter) } end
      return nil, { unpack(ARGV, from + 3) }
    end
  elseif witness == 'none' and m.history ~= m.trusted then
    return { 'unavailable', text(NOW), 'the lease store may have forgotten, and there is no registry to prove it by' }
  end
  return nil, {}
end

-- grant writes a record as the active lease, with its evidence and its token in the counter.
local function grant(m, fence, r, witness, retention, reclamation)
  local flat, token = with_record({}, r, true), text(r.fencing_token)
  local proved = witness == 'registry' and m.history or (fence and fence.proved or '')
  if fence then
    redis.call('HSET', lock('fence'), 'token', token, 'proved', proved)
  else
    redis.call('HSET', lock('fence'), 'v', '2', 'proved', proved, 'lock_key', LOCK_KEY, 'identity', IDENTITY, 'token', token,
      'hwm', '0', 'hwm_lease', '', 'seq', '0', 'log_bytes', '0', 'created_at', text(NOW))
  end
  redis.call('HSET', lock('lease'), unpack(flat))
  redis.call('PEXPIREAT', lock('lease'), text(r.expires_at + tonumber(reclamation)))
  for _, name in ipairs(indexes(r)) do redis.call('ZADD', name, '0', DIGEST) end
  local evidence = PREFIX .. 'lid:' .. r.lease_id
  redis.call('HSET', evidence, unpack(flat))
  keep(evidence, retention)
end
