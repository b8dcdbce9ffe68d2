-- The commit log of a lock.

local OUTCOMES = { confirmed = true, refused = true, cancelled = true, quarantined = true }

-- parse_entry decodes the metadata of a commit log entry. The key logq orders the ids by position,
-- logm holds the metadata, and loge the effects. Metadata fields are separated by one space. Only
-- the last, the target, may contain spaces.
--
-- A batch is one entry for many commits; see lib/batch.lua. Its kind is in the plural. Instead of a
-- target it has the number of its commits and, once some have ended, a mark for each.
--
-- Version 2 is a quarantined commit from a batch, whose digest is computed differently.
local function parse_entry(meta)
  local seq, token, accepted, not_after, expires, bytes, attempt, digest, kind, lease_id, execution, trace, target =
    string.match(meta or '', '^[12] (@N@) (@N@) (@N@) (@N@) (@N@) (%d+) (%S+) (%x+) (%l+) (@ID@) (@ID@) (@ID@) (.*)$')
  if not seq then return nil end
  local e = {
    seq = seq + 0, token = token + 0, accepted = accepted + 0, not_after = not_after + 0, expires = expires + 0, bytes = number(bytes),
    attempt = attempt, digest = digest, kind = kind, lease_id = lease_id, execution = execution, trace = trace, target = target,
  }
  local dots = string.find(meta, '..', 1, true)
  if not e.bytes or math.max(e.seq, e.token, e.accepted, e.not_after, e.expires) > MAX_NUMBER or #digest ~= 32
    or #lease_id > 256 or #execution > 256 or #trace > 256 or (dots and dots < #meta - #target)
    or (attempt ~= '-' and not identifier(attempt)) then
    return nil
  end
  if kind == 'document' or kind == 'publish' then return e.bytes >= #target and e or nil end
  if kind ~= 'documents' and kind ~= 'publishes' then return nil end
  local count, marks = string.match(target, '^([1-9]%d?%d?) ?([-crxqCRXQ]*)$')
  e.count, e.marks, e.target = tonumber(count), marks, ''
  return e.count and (marks == '' or #marks == e.count) and e or nil
end

-- times_at returns the position and the times of a commit, for the record of its outcome. "place"
-- is the commit's index in its batch, and 1 outside a batch.
local function times_at(e, place)
  return text(e.seq + place - 1) .. ' ' .. text(e.accepted) .. ' ' .. text(e.not_after) .. ' ' .. text(e.expires)
end

-- NO_DIGEST replaces the digest in the outcome record of a commit from a batch, because scripts
-- cannot compute the digest of a single commit.
local NO_DIGEST = string.rep('0', 32)

-- parse_ending decodes the record of a commit's outcome. For a batch, the outcome is "=" and one
-- mark for each commit.
local function parse_ending(v) -- rare
  local e, at = {}, nil
  e.outcome, e.seq, e.accepted, e.not_after, e.expires, at, e.digest =
    string.match(v, '^(%S+) (%d+) (%d+) (%d+) (%d+) (%d+) (%x+)$')
  if not e.outcome or not (OUTCOMES[e.outcome] or string.find(e.outcome, '^=[crxqCRXQ]+$')) or #e.digest ~= 32 or not number(at) then return nil end
  for _, name in ipairs({ 'seq', 'accepted', 'not_after', 'expires' }) do
    e[name] = number(e[name])
    if not e[name] then return nil end
  end
  return e
end

-- positions_unique reports whether each entry is the only one at its position in the log. It reads entries
-- that are close together with one range query, and others one by one.
local function positions_unique(entries)
  local n, low, high = #entries, MAX_NUMBER, 0
  if n == 0 then return true end
  for _, e in ipairs(entries) do low, high = math.min(low, e.seq), math.max(high, e.seq) end
  if high - low > 4 * n then
    for _, e in ipairs(entries) do
      local at = redis.call('ZRANGEBYSCORE', lock('logq'), text(e.seq), text(e.seq), 'LIMIT', 0, 2)
      if #at ~= 1 or at[1] ~= e.id then return false end
    end
    return true
  end
  local at = {}
  -- The limit is above the number of positions. If the range has more ids than that, one may be
  -- missing here, and the comparison below fails.
  local flat = redis.call('ZRANGEBYSCORE', lock('logq'), text(low), text(high), 'WITHSCORES', 'LIMIT', 0, 5 * n + 1)
  for i = 1, #flat, 2 do
    local seq = flat[i + 1]
    at[seq] = at[seq] == nil and flat[i]
  end
  for _, e in ipairs(entries) do
    if at[text(e.seq)] ~= e.id then return false end
  end
  return true
end

-- first_entry reads the oldest entry of the log. It returns nil if the log is empty or the entry is
-- corrupt.
local function first_entry()
  local first = redis.call('ZRANGE', lock('logq'), 0, 0, 'WITHSCORES')
  local meta = first[1] and redis.call('HGET', lock('logm'), first[1])
  local e = meta and parse_entry(meta)
  if not e or text(e.seq) ~= first[2] then return nil end
  e.id, e.meta = first[1], meta
  return e
end

-- count_log returns the sizes of the log's keys, and raises an error if a key has the wrong type.
-- Its first result is true if the log has only entries: no recorded outcomes, no quarantine and no
-- claim.
local function count_log()
  local done, doneq, qtn, qte, claim = lock('done'), lock('doneq'), lock('qtn'), lock('qte'), lock('claim')
  redis.call('ZCARD', PREFIX .. 'unsettled')
  local entries, metas, effects = redis.call('ZCARD', lock('logq')), redis.call('HLEN', lock('logm')), redis.call('HLEN', lock('loge'))
  if redis.call('EXISTS', done, doneq, qtn, qte, claim) == 0 then return true, entries, metas, effects, 0, 0, 0, 0 end
  redis.call('HLEN', claim)
  return false, entries, metas, effects, redis.call('HLEN', done), redis.call('ZCARD', doneq), redis.call('HLEN', qtn), redis.call('HLEN', qte)
end

-- load_log validates the keys of the log against each other and against the counter record. It
-- returns the number of entries, the first entry, a reason if the log is corrupt, and whether the
-- log has only entries (see count_log). Keys of different sizes reveal a lost key: an accepted effect, or an
-- outcome that prevents a duplicate.
local function load_log(fence)
  local counted, only_entries, entries, metas, effects, endings, order, aside, aside_effects = pcall(count_log)
  if not counted then return nil, nil, 'log: wrong type' end
  if entries ~= metas or effects > entries or endings ~= order or aside_effects > aside then
    return nil, nil, 'log: its keys contradict each other'
  end
  if endings > 0 and not (has_ttl(lock('done')) and has_ttl(lock('doneq'))) then return nil, nil, 'log: its endings never leave the store' end
  if entries == 0 then return 0, nil, nil, only_entries end
  local logq, logm, loge = lock('logq'), lock('logm'), lock('loge')
  if not fence then return nil, nil, 'fence: the counter is gone, its log is not' end
  if has_ttl(logq) or has_ttl(logm) or (effects > 0 and has_ttl(loge)) then return nil, nil, 'log: it would leave the store' end
  local head = first_entry()
  if not head then return nil, nil, 'log: an entry is damaged' end
  if head.token > fence.hwm then return nil, nil, 'log: an entry is above the high-water mark' end
  local tail, last = head.id, head.seq
  if entries > 1 then
    local row = redis.call('ZRANGE', logq, -1, -1, 'WITHSCORES')
    tail, last = row[1], number(row[2])
  end
  if not last or last > fence.seq then return nil, nil, 'log: its positions are ahead of the counter' end
  head.tail = tail
  return entries, head, nil, only_entries
end

-- open_in counts the open commits of an entry.
local function open_in(e)
  if not e.count then return 1 end
  local _, ended = string.gsub(e.marks, '%a', '')
  return e.count - ended
end

-- commits_in counts the open commits of the log. "entries" is its number of entries.
local function commits_in(entries) -- rare
  local n, step = 0, 500
  for start = 0, entries - 1, step do
    local ids = redis.call('ZRANGE', lock('logq'), start, start + step - 1)
    for _, meta in ipairs(#ids > 0 and redis.call('HMGET', lock('logm'), unpack(ids)) or {}) do
      -- Parsing is slow, and only batches need it. Their kind is in the plural.
      local many = meta and (string.find(meta, ' publishes ', 1, true) or string.find(meta, ' documents ', 1, true))
      local e = many and parse_entry(meta)
      n = n + (e and open_in(e) or 1)
    end
  end
  return n
end

-- others_left returns the position up to which the log must be settled before a writer
-- may begin a new commit, or 0. A writer is one process, and its attempts begin with
-- its name. An entry blocks the writer if the entry is
--   * of an earlier lease,
--   * of another writer under the same lease: a process that has died, or one that
--     shares the lease, or
--   * older than the last change of the server's history, because the server may have
--     lost the entry's outcome.
-- Only the first and the last entry are read. A foreign entry between two of the writer's
-- own was accepted after the writer had begun, so the writer need not wait for it.
-- "after" is the position up to which a claim has found the log settled.
local function others_left(head, fence, token, writer, after, changed)
  if not head or head.token > token then return 0 end
  if head.token < token then return fence.seq end
  if writer == '' or (after > 0 and head.seq > after) then return 0 end
  local prefix = writer .. ':'
  local function own(e) return e.accepted >= changed and string.sub(e.attempt, 1, #prefix) == prefix end
  if own(head) then
    if head.tail == head.id then return 0 end
    local tail = parse_entry(redis.call('HGET', lock('logm'), head.tail))
    if tail and own(tail) then return 0 end
  end
  return fence.seq
end

-- anchor_log moves acceptance times that lie in the future to now, because the clock was set back.
-- The effects of those entries arrive or are cut off within one arrival bound from now. It returns
-- a reason if an entry is corrupt.
local function anchor_log(head)
  if not head or head.accepted <= NOW then return nil end
  local start, step = 0, 100
  while true do
    local ids, flat = redis.call('ZRANGE', lock('logq'), start, start + step - 1), {}
    for _, id in ipairs(ids) do
      local meta = redis.call('HGET', lock('logm'), id)
      local e = parse_entry(meta)
      if not e then return 'log: an entry is damaged' end
      if e.accepted > NOW then
        flat[#flat + 1] = id
        flat[#flat + 1] = string.gsub(meta, '^(1 %d+ %d+) %d+ %d+', '%1 ' .. text(NOW) .. ' ' .. text(NOW + e.not_after - e.accepted))
      end
    end
    if #flat > 0 then redis.call('HSET', lock('logm'), unpack(flat)) end
    if #ids < step then break end
    start = start + step
  end
  head.meta = redis.call('HGET', lock('logm'), head.id)
  head.accepted, head.not_after = NOW, NOW + head.not_after - head.accepted
  redis.call('ZADD', PREFIX .. 'unsettled', text(head.not_after), DIGEST)
end

-- load_claim reads the claim on the log: the settler's name, and in "stands" the milliseconds left.
-- It returns nil if there is no claim.
local function load_claim()
  local key = lock('claim')
  local v, n = fields(key, 'claimer', 'until')
  if not n then return nil, 'claim: wrong type' end
  if n == 0 then return nil end
  local claimer, ends = unpack(v)
  local c = { claimer = claimer, stands = number(ends) }
  if n ~= 2 or not c.stands or not identifier(c.claimer) then return nil, 'claim: a field is missing or malformed' end
  if not has_ttl(key) then return nil, 'claim: it never leaves the store' end
  c.stands = c.stands - NOW
  -- The prefix "own:" marks a writer that settles its own commits.
  if string.sub(c.claimer, 1, 4) == 'own:' then c.own, c.claimer = true, string.sub(c.claimer, 5) end
  return c
end

-- last_tried returns the position of the last document that was handed to a settler, or 0. A
-- corrupt value counts as the highest position, until the log is empty.
local function last_tried()
  local seq = redis.pcall('HGET', lock('tried'), 'seq')
  return seq and (type(seq) == 'string' and number(seq) or MAX_NUMBER) or 0
end

local DOCUMENTS = { document = true, documents = true }

-- was_tried reports whether a settler may have sent a document. CouchDB can hold that request for
-- longer than the claim lasts.
local function was_tried(e) return e.not_after <= NOW and DOCUMENTS[e.kind] and e.seq <= last_tried() end

-- for_receipts prepares a script that ends commits by their receipts. It returns the counter
-- record, nil, and the first log entry. If the script must stop, it returns nil and the reply. That
-- reply is "differs" if the log is empty, or if a settler is or was active.
local function for_receipts()
  local refusal = open_marker()
  if refusal then return nil, refusal end
  local fence, corruption = load_fence(nil)
  if corruption then return nil, corrupt(corruption) end
  local _, head, only_entries, claim
  _, head, corruption, only_entries = load_log(fence)
  if not corruption and not only_entries then claim, corruption = load_claim() end
  if corruption then return nil, corrupt(corruption) end
  if not head or (claim and claim.stands > 0 and not claim.own) or (head.not_after <= NOW and head.seq <= last_tried()) then
    return nil, { 'differs', text(NOW) }
  end
  return fence, nil, head
end

-- keep_endings records outcomes, given as a flat list of ids and outcome records. It deletes the
-- records that are older than "ms" milliseconds or exceed the count "most".
local function keep_endings(endings, ms, most)
  local done, doneq, now, order = lock('done'), lock('doneq'), text(NOW), {}
  for i = 1, #endings, 2 do order[i], order[i + 1] = now, endings[i] end
  redis.call('HSET', done, unpack(endings))
  redis.call('ZADD', doneq, unpack(order))
  -- Bound the work of one call, but allow it to delete at least as many records as it writes.
  local step = 200 + #endings / 2
  local old = redis.call('ZRANGEBYSCORE', doneq, '-inf', text(NOW - tonumber(ms)), 'LIMIT', 0, step)
  local excess = redis.call('ZCARD', doneq) - tonumber(most)
  if excess > #old then old = redis.call('ZRANGE', doneq, 0, math.min(excess, step) - 1) end
  if #old > 0 then
    redis.call('ZREM', doneq, unpack(old))
    redis.call('HDEL', done, unpack(old))
  end
  redis.call('PEXPIRE', doneq, ms)
  redis.call('PEXPIRE', done, ms)
end

-- list_settled removes a lock with an empty log from the list of unsettled locks, and deletes its
-- claim.
local function list_settled()
  redis.call('ZREM', PREFIX .. 'unsettled', DIGEST)
  redis.call('DEL', lock('claim'), lock('tried'))
end

-- list_unsettled updates the lock's place in the list of unsettled locks from its first log entry,
-- and returns that entry. It removes the lock if the log is empty.
local function list_unsettled()
  local head = first_entry()
  if head then
    redis.call('ZADD', PREFIX .. 'unsettled', text(head.not_after), DIGEST)
  elseif redis.call('ZCARD', lock('logq')) == 0 then
    list_settled()
  end
  return head
end
