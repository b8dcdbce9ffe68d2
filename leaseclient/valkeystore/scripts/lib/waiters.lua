-- Who waits for a lock. Jobs have their places in the hash "turns". Every other caller leaves a trace in the
-- hash "asked" when a job's lease is in its way. No lease depends on that hash, so a corrupt one is ignored.
--
--   at     when a caller was last refused
--   ends   until when that caller counts as waiting

-- ASKED_GAP_MS is the longest pause between two attempts of a caller that waits.
local ASKED_GAP_MS = 60 * 1000

-- ASKED_STEP_MS is the shortest time between two writes of the hash "asked".
local ASKED_STEP_MS = 500

-- UNREPORTED_MS is the time after its delivery within which a waiting job usually gets its place.
local UNREPORTED_MS = 250

-- first_waiter returns the name of the waiter with the earliest job in the fields of "turns", or nil.
local function first_waiter(all)
  local first, earliest
  for field, value in pairs(all) do
    local waiter = string.match(field, '^w:(.*)$')
    local began, ends = string.match(value, '^(%d+) (%d+)$')
    local present = waiter and began and tonumber(ends) > NOW and tonumber(ends) - NOW <= AHEAD_MS
    if present and (not first or tonumber(began) < earliest) then first, earliest = waiter, tonumber(began) end
  end
  return first
end

-- just_delivered reports whether a caller is a job whose sidecar is about to report it. turn is empty, or that of
-- wait_for_turn.
local function just_delivered(turn)
  return turn ~= '' and tonumber(string.match(turn, '^%d+')) / 1000 > NOW - UNREPORTED_MS
end

-- will_report reports whether a caller is a job whose sidecar lists it in "turns" as soon as it is refused.
local function will_report(turn) return string.match(turn, '^%d+%+') ~= nil end

-- has_place reports whether a caller is a job whose sidecar is listed in "turns".
local function has_place(turn)
  return turn ~= '' and redis.pcall('HEXISTS', lock('turns'), 'w:' .. string.match(turn, ' (.*)$')) == 1
end

-- waits_in_line reports whether a caller is a job with a place, behind the job of another sidecar. That sidecar tells
-- the holder, and notices an expiry.
local function waits_in_line(turn) -- rare
  if not has_place(turn) then return false end
  local first = first_waiter(hash(lock('turns')) or {})
  return first ~= nil and first ~= string.match(turn, ' (.*)$')
end

-- note_refusal records that a lease is in the way of a caller. One attempt is no wait. After a further one, the
-- caller waits for twice the pause between them.
local function note_refusal(fence, turn) -- rare
  if just_delivered(turn) or will_report(turn) or has_place(turn) then return end
  local key = lock('asked')
  local asked, known = hash(key)
  -- The counter does not mark every lease of a job. Its holder then creates the hash, see waiters.lua.
  if not asked or known == 0 and not EXEMPT[fence.proved] then return end
  local gap = NOW - (number(asked.at) or 0)
  if gap >= 0 and gap < ASKED_STEP_MS then return end
  if gap < 0 or gap > ASKED_GAP_MS then gap = 0 end
  redis.call('HSET', key, 'at', text(NOW), 'ends', text(NOW + 2 * gap))
  keep(key, 2 * ASKED_GAP_MS)
end
