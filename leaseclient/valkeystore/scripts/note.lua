#!lua flags=allow-oom
-- Records in the marker which server holds the namespace. After a restart or a failover
-- the server may have lost data. Commits then pause, and every lock is verified before
-- its next grant. Exactly one caller is told that it was the first to record the change.
local refusal, m = open_marker()
if refusal then return refusal end
local server, since = this_server()
local first = not went_on(m, server)
-- A clock that was set back must not make the wait longer than it is.
if not first and m.changed_number <= NOW and m.server == server then return { 'noted', text(NOW), 'before', m.history } end
local history, changed = m.history, math.min(m.changed_number, NOW)
if first then history, changed = string.sub(server, 42, 81), since end
redis.call('HSET', KEYS[1], 'history', history, 'changed_at', text(changed), 'server', server)
-- In a cluster the subscriptions of other nodes go on. The holders of local leases must renew all the same.
if first then redis.pcall('PUBLISH', channel('notices'), 'restarted') end
return { 'noted', text(NOW), first and 'first' or 'before', history }
