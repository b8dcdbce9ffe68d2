-- A lock's commit log, which holds each accepted write until its outcome is known.

local OUTCOMES = { confirmed = true, refused = true, cancelled = true, quarantined = true }

-- parse_entry decodes the metadata of a commit log entry, and returns nil if it is malformed. The
-- log uses three keys: "logq" orders the entry IDs by position, "logm" holds the metadata, and
-- "loge" holds the payloads. The metadata fields are separated by single spaces. Only the last
-- field, the write's destination ("target"), may contain spaces.
--
-- A batch is one entry for many commits; see lib/batch.lua. Its kind is plural ("documents" or
-- "publishes"). In place of a destination, it has its number of commits and, once any of them has
-- finished, a one-character outcome mark for each commit.
--
-- The first field is a version. Version 2 is used for a quarantined commit that came from a batch,
-- whose digest is computed differently.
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

-- times_at formats a commit's log position and timestamps for its outcome record. "place" is the
-- commit's 1-based index in its batch, or 1 if it isn't part of a batch.
local function times_at(e, place)
  return text(e.seq + place - 1) .. ' ' .. text(e.accepted) .. ' ' .. text(e.not_after) .. ' ' .. text(e.expires)
end

-- NO_DIGEST is the placeholder digest in the outcome record of a commit that was part of a batch.
-- The log only has the digest of the whole batch, and scripts can't compute that of a single
-- commit.
local NO_DIGEST = string.rep('0', 32)

-- parse_ending decodes a commit's outcome record, and returns nil if it is malformed. For a batch,
-- the outcome is "=" followed by a one-character mark for each commit.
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

-- positions_unique reports whether each of the given entries is the only entry at its position in
-- the commit log. It uses one range query if the positions are close together, and one query per
-- entry otherwise.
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
  -- The LIMIT exceeds the number of positions in the range, so it only truncates the result if
  -- positions are duplicated. If it cuts off one of the given entries, the check below fails.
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

-- first_entry returns the oldest entry of the commit log, or nil if the log is empty or that entry
-- is corrupt.
local function first_entry()
  local first = redis.call('ZRANGE', lock('logq'), 0, 0, 'WITHSCORES')
  local meta = first[1] and redis.call('HGET', lock('logm'), first[1])
  local e = meta and parse_entry(meta)
  if not e or text(e.seq) ~= first[2] then return nil end
  e.id, e.meta = first[1], meta
  return e
end

-- count_log returns whether the commit log has nothing but entries (no recorded outcomes,
-- quarantined commits or claim), followed by the sizes of the log's keys. It raises an error if a
-- key has the wrong type.
local function count_log()
  local done, doneq, qtn, qte, claim = lock('done'), lock('doneq'), lock('qtn'), lock('qte'), lock('claim')
  redis.call('ZCARD', PREFIX .. 'unsettled')
  local entries, metas, effects = redis.call('ZCARD', lock('logq')), redis.call('HLEN', lock('logm')), redis.call('HLEN', lock('loge'))
  if redis.call('EXISTS', done, doneq, qtn, qte, claim) == 0 then return true, entries, metas, effects, 0, 0, 0, 0 end
  redis.call('HLEN', claim)
  return false, entries, metas, effects, redis.call('HLEN', done), redis.call('ZCARD', doneq), redis.call('HLEN', qtn), redis.call('HLEN', qte)
end

-- load_log validates the commit log's keys against each other and against the counter record. Keys
-- whose sizes don't match show that a key was lost, and with it an accepted payload or an outcome
-- that prevents a duplicate write. The results are the number of entries, the oldest entry, a
-- reason if the log is corrupt, and whether the log has nothing but entries (see count_log).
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

-- open_in returns the number of unfinished commits in a log entry, which is 1 unless the entry is a
-- batch.
local function open_in(e)
  if not e.count then return 1 end
  local _, ended = string.gsub(e.marks, '%a', '')
  return e.count - ended
end

-- commits_in returns the number of unfinished commits in the whole commit log. "entries" is the
-- number of log entries, each of which may be a batch of commits.
local function commits_in(entries) -- rare
  local n, step = 0, 500
  for start = 0, entries - 1, step do
    local ids = redis.call('ZRANGE', lock('logq'), start, start + step - 1)
    for _, meta in ipairs(#ids > 0 and redis.call('HMGET', lock('logm'), unpack(ids)) or {}) do
      -- Parsing is slow, so only parse entries that look like batches, whose kind is plural.
      local many = meta and (string.find(meta, ' publishes ', 1, true) or string.find(meta, ' documents ', 1, true))
      local e = many and parse_entry(meta)
      n = n + (e and open_in(e) or 1)
    end
  end
  return n
end

-- others_left returns the position up to which the commit log must be settled before a writer may
-- begin a new commit, or 0 if the writer needn't wait. A writer is one process, and its attempt IDs
-- start with its name. An entry blocks the writer in any of these cases:
--   * The entry belongs to an earlier lease.
--   * The entry belongs to another writer under the same lease, such as a process that has died or
--     that shares the lease.
--   * The entry was accepted before the last restart or failover ("changed"), so Valkey may have
--     lost its outcome.
--
-- Only the first and last entries are checked. If another writer's entry lies between two of this
-- writer's entries, it was accepted after this writer had started, so this writer needn't wait for
-- it. "after" is the position up to which a claim has already found the log settled.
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

-- anchor_log corrects the commit log after the server's clock was set back, by moving acceptance
-- times that are in the future to the current time. This is safe because the writes of those
-- entries will have arrived or been aborted within one arrival bound from now. It returns a reason
-- if an entry is corrupt.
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

-- load_claim reads the claim that gives one settler the exclusive right to finish the log's
-- commits. The result has the settler's name in "claimer" and the remaining milliseconds in
-- "stands". It returns nil if there is no claim, and nil and a reason if the claim is corrupt.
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
  -- The prefix "own:" means that the claimer is a writer that is settling its own commits.
  if string.sub(c.claimer, 1, 4) == 'own:' then c.own, c.claimer = true, string.sub(c.claimer, 5) end
  return c
end

-- last_tried returns the log position of the last document write that was handed to a settler, or 0
-- if there is none. A corrupt value is treated as the highest possible position, until the log is
-- empty and the value is deleted.
local function last_tried()
  local seq = redis.pcall('HGET', lock('tried'), 'seq')
  return seq and (type(seq) == 'string' and number(seq) or MAX_NUMBER) or 0
end

local DOCUMENTS = { document = true, documents = true }

-- was_tried reports whether a settler may already have sent the document write of the log entry e.
-- Such a request can still be pending in CouchDB after the settler's claim has expired.
local function was_tried(e) return e.not_after <= NOW and DOCUMENTS[e.kind] and e.seq <= last_tried() end

-- for_receipts does the common checks for receipts.lua and batches.lua, in which a writer finishes
-- its own commits. On success it returns the counter record, nil, and the oldest log entry.
-- Otherwise it returns nil and the reply to send. The reply is "differs" if the log is empty, if a
-- settler holds the claim, or if a settler has already been handed the oldest entry.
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

-- keep_endings stores commit outcomes, given as a flat list of alternating commit IDs and outcome
-- records. It also deletes records that are older than "ms" milliseconds, and the oldest records if
-- there are more than "most".
local function keep_endings(endings, ms, most)
  local done, doneq, now, order = lock('done'), lock('doneq'), text(NOW), {}
  for i = 1, #endings, 2 do order[i], order[i + 1] = now, endings[i] end
  redis.call('HSET', done, unpack(endings))
  redis.call('ZADD', doneq, unpack(order))
  -- Limit the deletions per call, but always allow at least as many as the call has added, so that
  -- the cleanup keeps up.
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

-- list_settled is called when the lock's commit log has become empty. It removes the lock from the
-- shard's "unsettled" set, and deletes the lock's "claim" and "tried" keys.
local function list_settled()
  redis.call('ZREM', PREFIX .. 'unsettled', DIGEST)
  redis.call('DEL', lock('claim'), lock('tried'))
end

-- list_unsettled sets the lock's score in the shard's "unsettled" set to the not_after time of its
-- oldest log entry, and returns that entry. If the log is empty, it removes the lock from the set.
local function list_unsettled()
  local head = first_entry()
  if head then
    redis.call('ZADD', PREFIX .. 'unsettled', text(head.not_after), DIGEST)
  elseif redis.call('ZCARD', lock('logq')) == 0 then
    list_settled()
  end
  return head
end
