#!lua flags=allow-oom
-- Stores a token reservation from the registry in the shard's marker. The client needn't wait for
-- this write to reach the disk, because it asks the registry again after a restart.
local name, ceiling, floor, voided = unpack(ARGV, 4)
local refusal, m = open_marker()
if refusal then return refusal end
refusal = history_changed(m)
if refusal then return refusal end
-- A reservation is only valid for the Valkey history that requested it, so discard it if there has
-- been a restart, failover or recovery since.
if not m.tokens or name ~= history_name(m) then return { 'outdated', text(NOW) } end
local t = m.tokens
local ends_leases = tonumber(voided) > t.voided and t.history ~= 'recovered'
if t.history ~= name then redis.call('HSET', KEYS[1], 'inherited', redis.call('HGET', KEYS[1], 'grants') or '0') end
t.ceiling, t.floor, t.voided = math.max(t.ceiling, ceiling), math.max(t.floor, floor), math.max(t.voided, voided)
t.history = name
save_tokens(t)
redis.call('HSET', KEYS[1], 'asked', name)
return { 'reserved', text(NOW), ends_leases and 'voided' or '' }
