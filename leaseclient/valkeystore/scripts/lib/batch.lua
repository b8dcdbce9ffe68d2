-- A batch is one log entry for all commits of one Begin. Its id is the attempt that created it. Its
-- effect begins with a header for each commit, "<id> <trace> <size of effect> <size of target>
-- <target>", and continues with the commits' effects in the same order. Each commit has its own log
-- position, and the first one has the entry's.

-- A mark is one letter for the outcome of a commit in a batch. It is a capital if somebody may ask for
-- the outcome. The store must then remember the batch after it has ended.
local MARKS = { confirmed = 'c', refused = 'r', cancelled = 'x', quarantined = 'q' }

-- parse_batch parses the headers of a batch's commits, and returns them with their total length. It
-- returns nil if the effect is corrupt.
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

-- heads_of returns the commit headers from a batch's effect. It returns '' for an entry that is no
-- batch.
local function heads_of(id, meta)
  local e = parse_entry(meta)
  if not e or not e.count then return '' end
  local effect = redis.call('HGET', lock('loge'), id)
  local commits, heads = parse_batch(e, effect)
  return commits and string.sub(effect, 1, heads) or ''
end

-- read_batch reads an open batch with its commits. It returns nil if the id names no batch, and nil
-- and a reason if the batch is corrupt.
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

-- batch_with finds the open batch that contains a commit. If no attempt is given, it searches all
-- batches of the log.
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

-- mark merges new outcomes into the marks of a batch, in memory. marks has one letter for each commit,
-- or "-" for an open one.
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

-- end_batch stores the marks of a batch. If all of its commits have ended, it removes the entry from
-- the log and sets e.gone. It returns the number of bytes freed.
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
    -- A batch that was withdrawn as a whole may be begun again, like a single commit.
    local outcome = string.find(e.marks, '[^xX]') and '=' .. e.marks or 'cancelled'
    keep_endings({ e.id, outcome .. ' ' .. times_at(e, 1) .. ' ' .. text(NOW) .. ' ' .. e.digest }, keep_ms, keep_entries)
  end
  return e.bytes
end

-- end_batches ends commits in "count" batches. From ARGV[from] on, the arguments are pairs of a batch
-- id and its marks. A pair may also be a single commit whose outcome nobody needs, with its receipt
-- instead of marks. head is the first entry of the log, which is usually the one that ends.
--
-- It returns the entries and the number of bytes freed. It returns nil if an entry is missing, differs
-- from the writer's view, or was tried by a settler. A third result describes corruption.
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
  -- load_log has already checked the position of the log's only entry.
  local only = count == 1 and entries[1].id == head.tail and head.id == head.tail
  if not only and not positions_unique(entries) then return nil, nil, 'log: an entry is damaged' end
  for i, e in ipairs(entries) do
    if e.count then mark(e, ARGV[from + 2 * i - 1]) end
    free = free + end_batch(e, keep_ms, keep_entries)
  end
  return entries, free
end

-- settler_at_work reports whether a settler other than the writer may hold the claim on the log.
local function settler_at_work() -- rare
  local claim, corruption = load_claim()
  return corruption or (claim and claim.stands > 0 and not claim.own)
end

-- end_piggybacked runs end_batches for the endings that arrive with a Begin or a release. head and only_entries come
-- from load_log. It returns the number of bytes freed. If a settler may be active or an entry is
-- corrupt, it ends nothing and returns nil, and the client sends the endings in a separate call.
local function end_piggybacked(head, only_entries, from, count, keep_ms, keep_entries)
  if count == 0 or not head then return nil end
  if not only_entries and settler_at_work() then return nil end
  local _, free = end_batches(head, from, count, keep_ms, keep_entries)
  return free
end

-- alone converts one commit of a batch into the entry and the effect that the quarantine stores. The
-- digest is computed here, so it differs from that of an ordinary entry: see quarantineDigest in
-- batch.go.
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
