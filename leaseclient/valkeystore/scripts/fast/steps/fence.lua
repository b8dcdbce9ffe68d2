-- usual_fence asserts that a lock's counter record is valid, as load_fence would check it, and
-- returns its fields. It returns nothing if the record doesn't exist.
local function usual_fence(key, own_lock_key)
  local n = call('HLEN', key)
  if n == 0 then return end
  local v, lock_key, identity, token, hwm, hwm_lease, seq, log_bytes, created_at, proved = unpack(
    call('HMGET', key, 'v', 'lock_key', 'identity', 'token', 'hwm', 'hwm_lease', 'seq', 'log_bytes', 'created_at', 'proved'))
  local counter = number(token)
  hwm, seq, log_bytes = hwm == token and counter or number(hwm), number(seq), number(log_bytes)
  assert(n == 10 and v == '2' and lock_key == own_lock_key and seq and log_bytes and number(created_at) and 0 < counter and hwm <= counter
    and (proved == 'jobs' or proved == 'kept' or proved == 'watched' or proved == history) and call('PEXPIRETIME', key) == -1
    and (hwm == 0 and hwm_lease == '' or hwm > 0 and (hwm_lease == lease_id or identifier(hwm_lease))))
  return counter, identity, proved, hwm, hwm_lease, seq, log_bytes
end
local counter, identity, proved, hwm, hwm_lease, seq, log_bytes = usual_fence(fence_key, LOCK_KEY)
local exempt = proved == 'jobs' or proved == 'kept'
assert(not ended or ended_seq + 0 <= seq and ended_token + 0 <= hwm)
