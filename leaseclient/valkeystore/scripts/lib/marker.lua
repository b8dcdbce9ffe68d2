-- The marker of a shard: whether the namespace is open for work, and which history of
-- the server it was written under.

-- The marker of a later format is sealed: older versions see zero shards, and a state whose text
-- tells the user to upgrade. The real number of shards and the real state are in fields that
-- those versions ignore.
local FORMAT = 3
local SEALS = {
  ['2'] = 'kept in format 2, which needs a later version of Fencerider',
  ['3'] = 'kept in format 3, which needs a later version of Fencerider',
}

-- set_state changes the state in the marker.
local function set_state(format, state, why)
  redis.call('HSET', KEYS[1], format == 1 and 'state' or 'phase', state, 'why', why)
end

-- set_format writes the marker's format, number of shards and state. From format 2 on it also
-- writes the seal.
local function set_format(format, shards, state)
  if format == 1 then
    redis.call('HSET', KEYS[1], 'shards', shards, 'state', state)
  else
    redis.call('HSET', KEYS[1], 'shards', '0', 'state', SEALS[text(format)], 'format', text(format), 'spread', shards, 'phase', state)
  end
end

-- parse_tokens decodes the marker's field "tokens", which exists from format 3 on: ceiling,
-- floor, top, the highest void token, and the history of the last reservation. Before the first
-- reservation, that history is the shard's origin: new, upgraded or recovered. See BY_CLOCK, too.
local function parse_tokens(v)
  local ceiling, floor, top, voided, history = string.match(v or '', '^(%d+) (%d+) (%d+) (%d+) (%S+)$')
  if not ceiling then return nil end
  local t = { ceiling = tonumber(ceiling), floor = tonumber(floor), top = tonumber(top), voided = tonumber(voided), history = history }
  return math.max(t.ceiling, t.floor, t.top, t.voided) <= MAX_NUMBER and t
end
local function save_tokens(t)
  redis.call('HSET', KEYS[1], 'tokens', string.format('%d %d %d %d %s', t.ceiling, t.floor, t.top, t.voided, t.history))
end

-- start_tokens initializes the token fields of a marker of format 3. All tokens will be above the
-- floor.
local function start_tokens(origin, floor)
  save_tokens({ ceiling = 0, floor = floor, top = 0, voided = 0, history = origin })
  redis.call('HSET', KEYS[1], 'asked', '', 'grants', '0', 'inherited', '0')
end

-- whole_marker reads and validates the shard's marker, in any state. It returns nil and a refusal
-- if the marker is missing or corrupt. A corrupt marker is not the fault of a lock, so no lock is
-- listed as corrupt.
local function whole_marker()
  local function bad(why) return nil, { 'corrupt', text(NOW), 'marker: ' .. why } end
  local v, n = fields(KEYS[1], 'version', 'generation', 'shards', 'epoch', 'state', 'why', 'history', 'trusted', 'changed_at', 'server',
    'format', 'spread', 'phase', 'tokens')
  if not n then return bad('wrong type') end
  if n == 0 then return nil, { 'absent', text(NOW), 'the namespace has no marker' } end
  local version, generation, shards, epoch, state, why, history, trusted, changed_at, server, format, spread, phase, tokens = unpack(v)
  local m = {
    version = version, generation = generation, shards = shards, epoch = epoch, state = state, why = why, history = history,
    trusted = trusted, changed_at = changed_at, server = server or nil, format = 1,
  }
  if SEALS[format] then
    if m.shards ~= '0' or m.state ~= SEALS[format] then return bad('its seal is broken') end
    m.format, m.shards, m.state = tonumber(format), spread, phase
    if m.format >= 3 then
      m.tokens = parse_tokens(tokens)
      if not m.tokens then return bad('its tokens are missing or malformed') end
    end
  elseif m.state == SEALS['2'] or m.state == SEALS['3'] then
    return bad('its format is missing')
  end
  if m.version ~= '2' then return bad('unknown version') end
  m.generation_number, m.epoch_number, m.changed_number = number(m.generation), number(m.epoch), number(m.changed_at)
  if not m.generation_number or not number(m.shards) or not m.epoch_number or not m.changed_number
    or not digest(m.history, 40) or not digest(m.trusted, 40) or not m.state or not m.why then
    return bad('a field is missing or malformed')
  end
  -- The marker must not expire, because it holds the epoch of the counters.
  if has_ttl(KEYS[1]) then return bad('it would leave the store') end
  return m
end

-- load_marker reads the marker of a namespace that is open for work. Otherwise it returns nil and
-- a refusal.
local function load_marker()
  local m, refusal = whole_marker()
  if not m then
    if refusal[1] == 'absent' then refusal[1] = 'unavailable' end
    return nil, refusal
  end
  if m.state == 'closed' then return nil, { 'unavailable', text(NOW), 'the namespace is closed until it is recovered: ' .. m.why } end
  if m.state ~= 'ready' then return nil, { 'unavailable', text(NOW), 'the namespace is not ready: it is ' .. m.state } end
  return m
end

-- GENERATED is the time of the namespace's present generation. Leases that were acquired earlier
-- are void.
local GENERATED = 0

-- Leases with tokens up to VOIDED are void. No reclaimed lock has had a token above RECLAIMED, or
-- above FLOOR if it was reclaimed before the last recovery.
local VOIDED, RECLAIMED, FLOOR = 0, 0, 0

-- open_marker returns nil and the marker if the namespace is open for work and has the caller's
-- generation. Otherwise it returns a refusal.
local function open_marker()
  local m, refusal = load_marker()
  if not m then return refusal end
  if m.generation ~= GENERATION or m.shards ~= SHARDS then
    return { 'moved', text(NOW), 'the namespace has another generation' }
  end
  GENERATED = m.generation_number
  if m.tokens then VOIDED, RECLAIMED, FLOOR = m.tokens.voided, m.tokens.top, m.tokens.floor end
  return nil, m
end

-- The replication id changes when the server starts and when a replica is promoted, and the
-- server may have lost data then. It also changes harmlessly: when the first replica or backup
-- connects, and when the last one has been gone for an hour. The marker's field "server"
-- distinguishes the two cases.
local function replication() return redis.call('INFO', 'replication') end
local function history_of(info)
  local _, at = string.find(info, 'master_replid:', 1, true)
  return string.sub(info, at + 1, at + 40)
end

-- lacks_replicas reports whether INFO shows fewer than "need" replicas that are online and lag by
-- at most 2 s. A primary that has lost its replicas may have been replaced by one of them.
local function lacks_replicas(info, need)
  if need == 0 then return false end
  for lag in string.gmatch(info, 'slave%d+:[^\r\n]*state=online[^\r\n]*lag=(%d+)') do
    if tonumber(lag) <= 2 then need = need - 1 end
    if need == 0 then return false end -- the search through the rest of the text is slow
  end
  return true
end

-- seen_before reports whether the marker knows the replication id in an INFO reply: the id of its
-- history, or the latest id of the same uninterrupted server.
local function seen_before(m, info)
  local id = history_of(info)
  return id == m.history or (m.server ~= nil and string.sub(m.server, 42, 81) == id)
end

-- history_changed returns a refusal if the server may have lost data since the marker was
-- written. The client then records the change with note.lua, and retries.
local function history_changed(m)
  if not seen_before(m, replication()) then return { 'history_changed', text(NOW) } end
end

local NO_ID = string.rep('0', 40)

-- this_server describes the running server for the marker's field "server": its run id, its
-- replication id, its former id as a replica, and the bytes that it has received as a replica.
-- The second result is when it began to accept writes: its start, or now if it has been a
-- replica.
local function this_server()
  local info = redis.call('INFO', 'server', 'replication', 'stats')
  local run, before = string.match(info, 'run_id:(%x+)'), string.match(info, 'master_replid2:(%x+)')
  local received = string.match(info, 'total_net_repl_input_bytes:(%d+)') or '0'
  local since = NOW
  if before == NO_ID and received == '0' then
    -- The uptime is in whole seconds, so round the start up.
    since = math.min(NOW, NOW - tonumber(string.match(info, 'uptime_in_seconds:(%d+)') or '0') * 1000 + 1000)
  end
  return table.concat({ run, history_of(info), before, received }, ' '), since
end

-- went_on reports whether this is the server that the marker knows, and it has been the primary
-- ever since. Such a server has lost no data.
local function went_on(m, server)
  local id = string.sub(server, 42, 81)
  if id == m.history then return true end
  local run, before, received = string.match(m.server or '', '^(%x+) %x+ (%x+) (%d+)$')
  local now_run, now_before, now_received = string.match(server, '^(%x+) %x+ (%x+) (%d+)$')
  return run ~= nil and run == now_run and received == now_received and (now_before == NO_ID or now_before == before)
end
