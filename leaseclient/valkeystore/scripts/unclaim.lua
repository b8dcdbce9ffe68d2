#!lua flags=allow-oom
-- Gives a claim up before it runs out.
local claimer, found = unpack(ARGV, 6) -- what the client has found to be damaged, or empty
local no = closed()
if no then return no end
local claim, damage = load_claim()
if damage then return corrupt(damage) end
if claim and claim.claimer == claimer then redis.call('DEL', lock('claim')) end
-- The client finds damage that no script can see, since it compares digests.
if found ~= '' then return corrupt(found) end
return { 'unclaimed', text(NOW) }
