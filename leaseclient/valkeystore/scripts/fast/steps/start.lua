-- The fast path serves the usual calls of a job or a local lease. Each script of the folder "fast" runs before
-- the general script of the same name. It first only reads, and asserts that the call and every record that the general
-- script would validate are as usual. Then it sets "writing", makes the same writes, and returns the same reply.
-- The last command before that may be a write, which changes nothing if it fails. That saves a check of its key's type.
--
-- Any error before that hands the call over to the general script: a failed assertion, a key of the wrong type, a missing
-- field. So the fast path refuses no request and lists no corruption. A change of a general script needs the same change
-- here; TestFastPathDoesWhatTheGeneralScriptDoes compares both.
--
-- The linker replaces a line "include 'name'" by that file of this folder. These steps are not functions, and records are
-- not tables, because the server creates both again at every call, which would cost 15 % more. Every script
-- begins with this step.
local call, find, match, format, assert, unpack = redis.call, string.find, string.match, string.format, assert, unpack
local now = format('%d', NOW)
local fence_key, lease_key, unsettled_key = PREFIX .. 'fence:' .. DIGEST, PREFIX .. 'lease:' .. DIGEST, PREFIX .. 'unsettled'
local logq, logm, loge = PREFIX .. 'logq:' .. DIGEST, PREFIX .. 'logm:' .. DIGEST, PREFIX .. 'loge:' .. DIGEST
