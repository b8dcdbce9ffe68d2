-- The first step of every fast path. A fast path handles the most common calls for per-job and
-- local leases, and runs before the general script of the same name. It starts by only reading, and
-- asserts that the call is a common case and that every record the general script would validate is
-- valid. It then sets "writing", makes the same writes as the general script, and returns the same
-- reply. The last command before "writing" is set may be a write that changes nothing if it fails,
-- which saves a type check on its key.
--
-- Any error before "writing" is set, such as a failed assertion, a key of the wrong type or a
-- missing field, makes the call fall back to the general script. The fast path therefore leaves
-- refusing requests and reporting corruption to the general script. When you change a general
-- script, make the same change in its fast path. TestFastPathDoesWhatTheGeneralScriptDoes compares
-- the two.
--
-- The linker replaces each line "include 'name'" with the file of that name in this directory. The
-- steps are inlined, and records are held in local variables, because Valkey would recreate
-- functions and tables on every call, which would cost 15% more.
local call, find, match, format, assert, unpack = redis.call, string.find, string.match, string.format, assert, unpack
local now = format('%d', NOW)
local fence_key, lease_key, unsettled_key = PREFIX .. 'fence:' .. DIGEST, PREFIX .. 'lease:' .. DIGEST, PREFIX .. 'unsettled'
local logq, logm, loge = PREFIX .. 'logq:' .. DIGEST, PREFIX .. 'logm:' .. DIGEST, PREFIX .. 'loge:' .. DIGEST
