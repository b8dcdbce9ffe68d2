#!lua flags=allow-oom
-- Records the running server in the shard's marker. If the server has restarted or failed over, it
-- may have lost data. Commits then pause, and each lock's counter must be verified against the
-- registry before its next registered grant. Exactly one caller receives the reply "first" for each
-- restart or failover.
local refusal, m = open_marker()
if refusal then return refusal end
local server, since = this_server()
local first = not went_on(m, server)
-- Nothing needs updating if the marker already describes this server, unless the recorded time of
-- the change is in the future. That means the clock was set back, and the time is reset below so
-- that commits don't pause for too long.
if not first and m.changed_number <= NOW and m.server == server then return { 'noted', text(NOW), 'before', m.history } end
local history, changed = m.history, math.min(m.changed_number, NOW)
if first then history, changed = string.sub(server, 42, 81), since end
redis.call('HSET', KEYS[1], 'history', history, 'changed_at', text(changed), 'server', server)
-- Notify lease holders, because local leases must be renewed after a restart. In a cluster, a
-- holder that is subscribed on another node keeps its connection and wouldn't notice otherwise.
if first then redis.pcall('PUBLISH', channel('notices'), 'restarted') end
return { 'noted', text(NOW), first and 'first' or 'before', history }
