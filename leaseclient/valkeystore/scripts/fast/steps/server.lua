-- Asserts that the token reservation comes from the source that the client uses (the clock or a
-- registry), that the deadline hasn't passed, that the server hasn't restarted or failed over, and
-- that enough replicas are in sync.
assert(registry_mode == (by_clock and 'clock' or 'reserving_registry'))
local info = call('INFO', 'replication')
local replication_id = history_of(info)
assert(NOW < DEADLINE + 0 and (replication_id == history or replication_id == string.sub(call('HGET', KEYS[1], 'server'), 42, 81))
  and not lacks_replicas(info, replicas + 0))
