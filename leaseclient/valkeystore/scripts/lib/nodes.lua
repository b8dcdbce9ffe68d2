-- The number of Valkey nodes, of which a primary needs a majority. See "A majority of the nodes" in
-- the package documentation.

-- FEWEST_NODES is the count that applies while none is recorded. Its majority needs one replica.
local FEWEST_NODES = 3
-- FORGET_NODES_MS is how long a majority must stay the same size before absent nodes are forgotten.
local FORGET_NODES_MS = 60000

-- replicas_in_sync counts the replicas that lacks_replicas accepts.
local function replicas_in_sync(info)
  local _, lacking = lacks_replicas(info, MAX_NUMBER)
  return MAX_NUMBER - lacking
end

-- count_nodes returns the number of nodes that applies now. If the marker's "nodes" field is out of
-- date, the second result is its new value, which is empty if the field should be deleted. The
-- field has three parts: the count, how many nodes were last seen in sync, and since when. A
-- malformed field is counted anew, like a missing one.
local function count_nodes()
  local stored = redis.call('HGET', KEYS[1], 'nodes') or ''
  local count, seen, since = string.match(stored, '^(@N@) (@N@) (@N@)$')
  local present = 1 + replicas_in_sync(replication())
  count, since = math.max(number(count or '') or 0, present, FEWEST_NODES), number(since or '')
  if seen ~= text(present) or not since or since > NOW then since = NOW end
  local kept = count
  if present * 2 > count and NOW - since >= FORGET_NODES_MS then kept = present end
  local record = kept > FEWEST_NODES and string.format('%d %d %d', kept, present, since) or ''
  return count, record ~= stored and record or nil
end
