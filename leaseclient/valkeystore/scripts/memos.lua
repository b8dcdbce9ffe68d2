#!lua flags=allow-oom
-- Returns 'some' if a scope has any memos, and '' otherwise. Checking that the scope's hash exists
-- is enough, because the hash expires together with its last memo; see memo.lua.
local refusal = open_marker()
if refusal then return refusal end
local memos, order = lock('memo'), lock('memoq')
if not is(memos, 'hash') or not is(order, 'zset') then return { 'unavailable', text(NOW), 'memo: wrong type' } end
return { 'memo', text(NOW), redis.call('EXISTS', memos) == 1 and 'some' or '' }
