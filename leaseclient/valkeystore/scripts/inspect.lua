#!lua flags=allow-oom
-- Returns the current lease of an identity, or looks up a lease in any state by its ID. It only
-- writes for housekeeping, such as retiring an expired lease or listing a corrupt lock.
-- For a lookup by lease ID, DIGEST is empty and the ID is passed in place of the identity.
local id = DIGEST == '' and IDENTITY
local refusal = open_marker()
if refusal then return refusal end

local has_evidence
if id then
  hook_find(id)
  local key = PREFIX .. 'lid:' .. id
  if not is(key, 'hash') then return corrupt('evidence: wrong type', id) end
  local named = ARGV[7] -- The lock key encoded in the lease ID, or empty if the ID has none.
  has_evidence = redis.call('EXISTS', key) == 1
  if not has_evidence and named == '' then return check_deadline() or { 'lease_not_found', text(NOW) } end
  LOCK_KEY = has_evidence and (redis.call('HGET', key, 'lock_key') or '') or named
  DIGEST = string.match(LOCK_KEY, '([^:]+)$') or ''
  if LOCK_KEY ~= LOCK_PREFIX .. DIGEST or #DIGEST ~= 43 then return corrupt('evidence: it names no lock', id) end
end

local fence, lease, corruption
if id then
  fence, lease, corruption = current()
else
  fence, lease, corruption = load_lock()
end
if corruption then return corrupt(corruption) end
refusal = check_deadline()
if refusal then return refusal end

if lease and (not id or lease.lease_id == id) then return with_record({ 'lease_inspected', text(NOW) }, lease) end
if id and not has_evidence then
  local found
  corruption = each_ended(fence, function(entry)
    if entry.lease_id == id and number(entry.ended_at) + HISTORY_MS > NOW then found = entry end
    return found
  end)
  if corruption then return corrupt(corruption) end
  return found and with_record({ 'lease_inspected', text(NOW) }, found) or { 'lease_not_found', text(NOW) }
end
if id then
  local evidence
  evidence, corruption = kept_evidence(id, fence)
  if corruption then return corrupt(corruption) end
  evidence.state = state_of(id, evidence.state, lease)
  return with_record({ 'lease_inspected', text(NOW) }, evidence)
end
refusal = hook_inspect()
if refusal then return refusal end
-- If the lock's last lease expired, return that lease instead of "not found". It shows the caller
-- that the holder never reported its work as done.
local last
last, corruption = last_ended('hist', fence)
if corruption then return corrupt(corruption) end
if last and last.state == 'expired' then return with_record({ 'lease_inspected', text(NOW) }, last) end
return { 'lease_not_found', text(NOW) }
