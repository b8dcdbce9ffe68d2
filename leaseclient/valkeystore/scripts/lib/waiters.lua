-- Tracks who is waiting for a lock. Sidecars report their waiting jobs in the lock's "turns" hash.
-- Any other caller is recorded in the lock's "asked" hash when it is refused because a job holds
-- the lease. Lease safety doesn't depend on "asked", so the hash is ignored if it is corrupt. It
-- has two fields:
--
--   at     When a caller was last refused.
--   ends   Until when that caller counts as waiting.

-- ASKED_GAP_MS is the longest interval between two refused acquisitions for which the caller still
-- counts as waiting for the lock.
local ASKED_GAP_MS = 60 * 1000

-- ASKED_STEP_MS is the minimum interval between two refusals that are recorded in the "asked" hash.
local ASKED_STEP_MS = 500

-- UNREPORTED_MS is how long after a job's delivery its sidecar usually takes to report the job as
-- waiting.
local UNREPORTED_MS = 250

-- first_waiter returns the name of the sidecar that is reporting the oldest waiting job, or nil if
-- there is none. "all" is the content of the lock's "turns" hash.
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

-- just_delivered reports whether the caller is a job that was delivered so recently that its
-- sidecar may not have reported it yet. "turn" is the job's position as described at wait_for_turn,
-- or empty if the caller has no position.
local function just_delivered(turn)
  return turn ~= '' and tonumber(string.match(turn, '^%d+')) / 1000 > NOW - UNREPORTED_MS
end

-- will_report reports whether the caller is a job whose sidecar has promised to report it as
-- waiting as soon as the acquisition is refused.
local function will_report(turn) return string.match(turn, '^%d+%+') ~= nil end

-- has_place reports whether the caller is a job whose sidecar is already listed as waiting in the
-- lock's "turns" hash.
local function has_place(turn)
  return turn ~= '' and redis.pcall('HEXISTS', lock('turns'), 'w:' .. string.match(turn, ' (.*)$')) == 1
end

-- waits_in_line reports whether the caller is a job that is listed as waiting behind another
-- sidecar's job. In that case, the other sidecar is responsible for notifying the lease holder and
-- for noticing when the lease expires.
local function waits_in_line(turn) -- rare
  if not has_place(turn) then return false end
  local first = first_waiter(hash(lock('turns')) or {})
  return first ~= nil and first ~= string.match(turn, ' (.*)$')
end

-- note_refusal records in the "asked" hash that an acquisition was refused, unless the caller is a
-- job that is, or will soon be, listed in "turns". A single refusal doesn't count as waiting. After
-- a repeated refusal, the caller counts as waiting for twice the interval between the two.
local function note_refusal(fence, turn) -- rare
  if just_delivered(turn) or will_report(turn) or has_place(turn) then return end
  local key = lock('asked')
  local asked, known = hash(key)
  -- Only record refusals while a job holds the lease. The counter record doesn't identify every
  -- such lease as exempt, so the holder can also opt in by creating the hash; see ../waiters.lua.
  if not asked or known == 0 and not EXEMPT[fence.proved] then return end
  local gap = NOW - (number(asked.at) or 0)
  if gap >= 0 and gap < ASKED_STEP_MS then return end
  if gap < 0 or gap > ASKED_GAP_MS then gap = 0 end
  redis.call('HSET', key, 'at', text(NOW), 'ends', text(NOW + 2 * gap))
  keep(key, 2 * ASKED_GAP_MS)
end
