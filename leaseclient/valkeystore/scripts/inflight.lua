#!lua flags=allow-oom
-- Counts a lock's commits that have been accepted but haven't finished.
local refusal = open_marker()
if refusal then return refusal end
refusal = check_deadline()
if refusal then return refusal end
local fence, corruption = load_fence(nil)
if corruption then return corrupt(corruption) end
local entries, _
entries, _, corruption = load_log(fence)
if corruption then return corrupt(corruption) end
return { 'counted', text(NOW), text(commits_in(entries)) }
