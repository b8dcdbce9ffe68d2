#!lua flags=allow-oom
-- Releases a settler's claim on a commit log before the claim expires. "found" describes corruption
-- that the client has detected, or is empty.
local claimer, found = unpack(ARGV, 6)
local refusal = open_marker()
if refusal then return refusal end
local claim, corruption = load_claim()
if corruption then return corrupt(corruption) end
if claim and claim.claimer == claimer then redis.call('DEL', lock('claim')) end
-- List the lock as corrupt if the client asks for it. The client verifies the SHA-256 digests of
-- the payloads, so it can detect corruption that the scripts can't.
if found ~= '' then return corrupt(found) end
return { 'unclaimed', text(NOW) }
