-- A batch is a single commit log entry for all the commits of one Begin call. Its ID is the attempt
-- ID of that call. The batch's payload starts with one header per commit, followed by the commits'
-- payloads in the same order. A header has this form:
--
--   <commit ID> <trace ID> <payload size> <destination size> <destination>
--
-- Each commit has its own log position, counting up from the position of the entry.

-- MARKS maps a commit outcome to the character (the mark) that records it in a batch. The mark is
-- stored in upper case if a client may ask for the outcome later. In that case, the batch's
-- outcomes must be retained after the batch leaves the log.
local MARKS = { confirmed = 'c', refused = 'r', cancelled = 'x', quarantined = 'q' }

-- parse_batch parses the commit headers at the start of a batch's payload. It returns the commits
-- and the total length of the headers, or nil if the payload is corrupt.
local function parse_batch(e, effect)
  local commits, at = {}, 1
  for i = 1, e.count do
    local id, trace, size, target, from = string.match(effect or '', '^(%S+) (%S+) (%d+) (%d+) ()', at)
    if not id then return nil end
    from, target = tonumber(from), tonumber(target)
    commits[i] = { id = id, trace = trace, size = tonumber(size), target = string.sub(effect, from, from + target - 1) }
    at = from + target
  end
  local heads = at - 1
  for _, c in ipairs(commits) do
    c.at = at
    at = at + c.size
  end
  if at ~= #effect + 1 then return nil end
  return commits, heads
end

-- heads_of returns the commit headers at the start of a batch's payload. It returns '' if the log
-- entry isn't a batch or is corrupt.
local function heads_of(id, meta)
  local e = parse_entry(meta)
  if not e or not e.count then return '' end
  local effect = redis.call('HGET', lock('loge'), id)
  local commits, heads = parse_batch(e, effect)
  return commits and string.sub(effect, 1, heads) or ''
end

-- read_batch returns an unfinished batch with its parsed commits, and caches it in BATCHES. It
-- returns nil if the log has no batch with that ID, and nil and a reason if the batch is corrupt.
local BATCHES = {}
local function read_batch(id)
  if BATCHES[id] == nil then
    local meta = redis.call('HGET', lock('logm'), id)
    local e = meta and parse_entry(meta)
    if meta and not e then return nil, 'log: an entry is damaged' end
    if e and e.count then
      local effect = redis.call('HGET', lock('loge'), id)
      local commits = parse_batch(e, effect)
      if not commits or #effect ~= e.bytes then return nil, 'log: an effect is damaged' end
      e.id, e.meta, e.effect, e.place = id, meta, effect, {}
      if e.marks == '' then e.marks = string.rep('-', e.count) end
      for i, c in ipairs(commits) do e.place[c.id] = i end
      e.commits = commits
    end
    BATCHES[id] = e and e.count and e or false
  end
  return BATCHES[id] or nil
end

-- batch_with returns the unfinished batch that contains the given commit ID, if there is one.
-- "attempt" is the ID of the batch to look in. If it is empty, all batches in the log are searched,
-- and the results are cached in EVERYWHERE.
local EVERYWHERE = nil
local function batch_with(commit, attempt)
  if attempt ~= '' then
    local b, corruption = read_batch(attempt)
    return b and b.place[commit] and b, corruption
  end
  if not EVERYWHERE then
    EVERYWHERE = {}
    for _, id in ipairs(redis.call('ZRANGE', lock('logq'), 0, -1)) do
      local b, corruption = read_batch(id)
      if corruption then return nil, corruption end
      for _, c in ipairs(b and b.commits or {}) do EVERYWHERE[c.id] = b end
    end
  end
  return EVERYWHERE[commit]
end

-- mark merges new commit outcomes into the batch e, in memory only. "marks" has one character per
-- commit: its outcome, or "-" if it is unfinished. Outcomes that the batch already has are never
-- overwritten.
local function mark(e, marks)
  if e.marks == '' then
    e.marks = marks
    return
  end
  local out = {}
  for i = 1, e.count do
    local before = string.sub(e.marks, i, i)
    out[i] = before == '-' and string.sub(marks, i, i) or before
  end
  e.marks = table.concat(out)
end

-- end_batch saves the outcome marks of a batch. Once all of its commits have finished, or if the
-- entry is a single commit, it removes the entry from the log instead and sets e.gone. It returns
-- the number of bytes freed.
local function end_batch(e, keep_ms, keep_entries)
  if e.count and string.find(e.marks, '-', 1, true) then
    redis.call('HSET', lock('logm'), e.id, string.gsub(e.meta, ' [-crxqCRXQ]+$', '') .. ' ' .. e.marks)
    return 0
  end
  e.gone = true
  redis.call('ZREM', lock('logq'), e.id)
  redis.call('HDEL', lock('logm'), e.id)
  redis.call('HDEL', lock('loge'), e.id)
  if e.count and string.find(e.marks, '%u') then
    -- If every commit was cancelled, record the batch as 'cancelled', so that it can be begun again
    -- like a single cancelled commit.
    local outcome = string.find(e.marks, '[^xX]') and '=' .. e.marks or 'cancelled'
    keep_endings({ e.id, outcome .. ' ' .. times_at(e, 1) .. ' ' .. text(NOW) .. ' ' .. e.digest }, keep_ms, keep_entries)
  end
  return e.bytes
end

-- end_batches records commit outcomes for "count" log entries. The arguments, starting at
-- ARGV[from], are pairs of a batch ID and its outcome marks. A pair can also be the ID and receipt
-- of a single commit whose outcome needn't be stored. "head" is the oldest log entry, which is
-- usually the one that is finishing.
--
-- It returns the entries and the number of bytes freed. It changes nothing and returns nil if an
-- entry is missing, doesn't match what the writer sent, or may have been sent by a settler. If the
-- log is corrupt, the third result is the reason.
local function end_batches(head, from, count, keep_ms, keep_entries)
  local entries, free = {}, 0
  for i = 1, count do
    local id, given, e = ARGV[from + 2 * i - 2], ARGV[from + 2 * i - 1], head
    if id ~= head.id then
      local meta = redis.call('HGET', lock('logm'), id)
      if not meta then return nil end
      e = parse_entry(meta)
      if not e then return nil, nil, 'log: an entry is damaged' end
      e.id, e.meta = id, meta
    end
    if (e.count and e.count ~= #given) or (not e.count and given ~= e.meta) or was_tried(e) then return nil end
    entries[i] = e
  end
  -- If the log has only one entry, load_log has already checked its position.
  local only = count == 1 and entries[1].id == head.tail and head.id == head.tail
  if not only and not positions_unique(entries) then return nil, nil, 'log: an entry is damaged' end
  for i, e in ipairs(entries) do
    if e.count then mark(e, ARGV[from + 2 * i - 1]) end
    free = free + end_batch(e, keep_ms, keep_entries)
  end
  return entries, free
end

-- settler_at_work reports whether a settler other than the writer may hold the claim on the commit
-- log. A corrupt claim counts as held.
local function settler_at_work() -- rare
  local claim, corruption = load_claim()
  return corruption or (claim and claim.stands > 0 and not claim.own)
end

-- end_piggybacked records the commit outcomes that the client sent along with a Begin or a release,
-- and returns the number of bytes freed. "head" and "only_entries" are results of load_log. If a
-- settler may be active, or end_batches can't apply the outcomes, it changes nothing and returns
-- nil. The client then sends the outcomes in a separate call.
local function end_piggybacked(head, only_entries, from, count, keep_ms, keep_entries)
  if count == 0 or not head then return nil end
  if not only_entries and settler_at_work() then return nil end
  local _, free = end_batches(head, from, count, keep_ms, keep_entries)
  return free
end

-- alone extracts one commit from a batch, and returns its metadata and payload in the form that the
-- quarantine stores. The digest is computed here with SHA-1, so it differs from the digest of an
-- ordinary entry; see quarantineDigest in batch.go.
local SINGULAR = { documents = 'document', publishes = 'publish' }
local function alone(e, place)
  local c = e.commits[place]
  local kind, effect = SINGULAR[e.kind], string.sub(e.effect, c.at, c.at + c.size - 1)
  local digest = string.sub(redis.sha1hex(table.concat({ kind, text(#c.target), c.target, effect }, ' ')), 1, 32)
  return table.concat({
    '2', text(e.seq + place - 1), text(e.token), text(e.accepted), text(e.not_after), text(e.expires), text(#c.target + c.size),
    e.attempt, digest, kind, e.lease_id, e.execution, c.trace, c.target,
  }, ' '), effect
end
