#!lua flags=allow-oom
-- Notes that the counter of a lock is at least what the witness knows, so that
-- its next acquisition need not ask.
local asked_under, highest, -- the history under which the witness was asked, and the highest token that it knows
  retention = unpack(ARGV, 7, 9)
local requests = { unpack(ARGV, 10) } -- those that the witness knows of
local no, m = closed()
if no then return no end
no = history_changed(m)
if no then return no end
if asked_under ~= m.history then return { 'unproved', text(NOW), m.history } end
local fence, damage = load_fence(IDENTITY)
if damage then return corrupt(damage) end
local counter = math.max(fence and fence.token or 0, m.epoch_number * 1099511627776)
if tonumber(highest) > counter then return { 'regressed', text(NOW), text(counter) } end
forget(requests, retention)
if fence and fence.proved ~= m.history then redis.call('HSET', lock('fence'), 'proved', m.history) end
return { 'proved', text(NOW), text(counter) }
