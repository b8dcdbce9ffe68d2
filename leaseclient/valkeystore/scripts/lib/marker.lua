-- The shard marker, a hash with the shard's metadata. It records whether the namespace is ready for
-- use, and the Valkey history that it was written in. A Valkey history is the life of the data
-- between two restarts or failovers, and is identified by a replication ID.

-- FORMAT is the latest storage format. From format 2 on, the marker is sealed to lock out releases
-- that don't know the format: they see zero shards, and a state (from SEALS) that tells the user to
-- upgrade. The real shard count and state are in the fields "spread" and "phase", which releases
-- that only know format 1 ignore.
local FORMAT = 3
local SEALS = {
  ['2'] = 'kept in format 2, which needs a later version of Fencerider',
  ['3'] = 'kept in format 3, which needs a later version of Fencerider',
}

-- set_state writes the shard's state and the reason for it to the marker.
local function set_state(format, state, why)
  redis.call('HSET', KEYS[1], format == 1 and 'state' or 'phase', state, 'why', why)
end

-- set_format writes the storage format, the shard count and the state to the marker. From format 2
-- on, it also writes the seal that locks out older releases.
local function set_format(format, shards, state)
  if format == 1 then
    redis.call('HSET', KEYS[1], 'shards', shards, 'state', state)
  else
    redis.call('HSET', KEYS[1], 'shards', '0', 'state', SEALS[text(format)], 'format', text(format), 'spread', shards, 'phase', state)
  end
end

-- parse_tokens decodes the marker's "tokens" field, which exists from format 3 on. It returns a
-- false value if the field is malformed. The field has five parts:
--   * ceiling: the highest token that the current reservation allows.
--   * floor: the highest token that may have been granted before the last restart or failover.
--   * top: the highest token of any reclaimed lock.
--   * voided: leases with tokens up to this value are invalidated.
--   * history: the Valkey history that made the last reservation, prefixed with BY_CLOCK if it used
--     the clock. Before the first reservation, this is "new", "upgraded" or "recovered".
local function parse_tokens(v)
  local ceiling, floor, top, voided, history = string.match(v or '', '^(%d+) (%d+) (%d+) (%d+) (%S+)$')
  if not ceiling then return nil end
  local t = { ceiling = tonumber(ceiling), floor = tonumber(floor), top = tonumber(top), voided = tonumber(voided), history = history }
  return math.max(t.ceiling, t.floor, t.top, t.voided) <= MAX_NUMBER and t
end
local function save_tokens(t)
  redis.call('HSET', KEYS[1], 'tokens', string.format('%d %d %d %d %s', t.ceiling, t.floor, t.top, t.voided, t.history))
end

-- start_tokens initializes the token fields of a format 3 marker. Every token granted afterward
-- will be higher than "floor".
local function start_tokens(origin, floor)
  save_tokens({ ceiling = 0, floor = floor, top = 0, voided = 0, history = origin })
  redis.call('HSET', KEYS[1], 'asked', '', 'grants', '0', 'inherited', '0')
end

-- whole_marker reads and validates the shard's marker, whatever state the shard is in. It returns
-- nil and an error reply if the marker is missing or corrupt. A corrupt marker isn't the fault of
-- any one lock, so no lock is listed as corrupt.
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
  -- The marker must not have a TTL, because it holds the epoch that all token counters start from.
  if has_ttl(KEYS[1]) then return bad('it would leave the store') end
  return m
end

-- load_marker returns the shard's marker if the namespace is ready for use. Otherwise it returns
-- nil and an error reply.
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

-- GENERATED is the time at which the namespace was created or last recovered (its generation).
-- Leases acquired before that time are invalid.
local GENERATED = 0

-- open_marker copies these token bounds from the marker. Leases with tokens up to VOIDED are
-- invalid. The last token of a reclaimed lock is at most RECLAIMED, or at most FLOOR if the lock
-- was reclaimed before the last recovery.
local VOIDED, RECLAIMED, FLOOR = 0, 0, 0

-- open_marker returns nil and the shard's marker if the namespace is ready for use, and its
-- generation and shard count are the ones that the caller expects. Otherwise it returns an error
-- reply.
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

-- replication returns the server's INFO replication text, which contains the replication ID. The ID
-- changes when the server starts and when a replica is promoted, and data may have been lost in
-- either case. It also changes harmlessly when the first replica or backup connects, and an hour
-- after the last one disconnects. The marker's "server" field is used to tell the harmless changes
-- from the others.
local function replication() return redis.call('INFO', 'replication') end
local function history_of(info)
  local _, at = string.find(info, 'master_replid:', 1, true)
  return string.sub(info, at + 1, at + 40)
end

-- lacks_replicas reports whether the INFO text shows fewer than "need" replicas that are online and
-- at most 2 s behind. A primary that has lost contact with its replicas may already have been
-- replaced by one of them. If replicas are lacking, the second result is how many.
local function lacks_replicas(info, need)
  if need == 0 then return false end
  for lag in string.gmatch(info, 'slave%d+:[^\r\n]*state=online[^\r\n]*lag=(%d+)') do
    if tonumber(lag) <= 2 then need = need - 1 end
    if need == 0 then return false end -- Scanning the rest of the text is slow.
  end
  return true, need
end

-- seen_before reports whether the marker already knows the replication ID in the INFO text. That is
-- either the ID that the current Valkey history started with, or the latest ID recorded after a
-- harmless change on the same server.
local function seen_before(m, info)
  local id = history_of(info)
  return id == m.history or (m.server ~= nil and string.sub(m.server, 42, 81) == id)
end

-- history_changed returns an error reply if the server may have lost data since the marker was
-- written, because its replication ID has changed. The client then records the change with record_restart.lua
-- and retries.
local function history_changed(m)
  if not seen_before(m, replication()) then return { 'history_changed', text(NOW) } end
end

local NO_ID = string.rep('0', 40)

-- this_server returns a description of the running server for the marker's "server" field. It
-- consists of the run ID, the replication ID, the previous replication ID, and the number of bytes
-- received as a replica. The second result is when the server began to accept writes: its start
-- time, or the current time if it has ever been a replica.
local function this_server()
  local info = redis.call('INFO', 'server', 'replication', 'stats')
  local run, before = string.match(info, 'run_id:(%x+)'), string.match(info, 'master_replid2:(%x+)')
  local received = string.match(info, 'total_net_repl_input_bytes:(%d+)') or '0'
  local since = NOW
  if before == NO_ID and received == '0' then
    -- INFO truncates the uptime to whole seconds, so add a second to err toward a later start.
    since = math.min(NOW, NOW - tonumber(string.match(info, 'uptime_in_seconds:(%d+)') or '0') * 1000 + 1000)
  end
  return table.concat({ run, history_of(info), before, received }, ' '), since
end

-- went_on reports whether the running server is the one recorded in the marker and has been the
-- primary without interruption since then. If so, it can't have lost any data.
local function went_on(m, server)
  local id = string.sub(server, 42, 81)
  if id == m.history then return true end
  local run, before, received = string.match(m.server or '', '^(%x+) %x+ (%x+) (%d+)$')
  local now_run, now_before, now_received = string.match(server, '^(%x+) %x+ (%x+) (%d+)$')
  return run ~= nil and run == now_run and received == now_received and (now_before == NO_ID or now_before == before)
end
