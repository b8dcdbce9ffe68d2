#!lua flags=allow-oom
-- Returns the outcome of a commit. The result is 'unknown' if the commit is unfinished, and '' if
-- the commit log has no record of it.
local id = unpack(ARGV, 6)
local refusal = open_marker()
if refusal then return refusal end
if not is(lock('logm'), 'hash') or not is(lock('done'), 'hash') then return corrupt('log: wrong type') end
if redis.call('HEXISTS', lock('logm'), id) == 1 then return { 'outcome', text(NOW), 'unknown' } end
local done = redis.call('HGET', lock('done'), id)
if not done then return { 'outcome', text(NOW), '' } end
local ending = parse_ending(done)
if not ending then return corrupt('log: an ending is damaged') end
return { 'outcome', text(NOW), ending.outcome }
