-- Asserts that the reservation is of the client's kind, that the deadline has not passed, that the server
-- has lost no data, and that enough replicas are in sync.
assert(registry_mode == (by_clock and 'clock' or 'reserving_registry'))
local info = call('INFO', 'replication')
local replication_id = history_of(info)
assert(NOW < DEADLINE + 0 and (replication_id == history or replication_id == string.sub(call('HGET', KEYS[1], 'server'), 42, 81))
  and not lacks_replicas(info, replicas + 0))
