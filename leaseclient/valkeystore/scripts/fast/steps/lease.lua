-- Asserts that the active lease is valid, belongs to the caller (see load_lease), and may commit
-- (see check_registration). The caller sends the lease's receipt, which is a copy of the record
-- that an earlier script validated. A stored record that equals the receipt is therefore well
-- formed and active.
local record = call('HMGET', lease_key, unpack(FIELDS))
assert(table.concat(record, '\0') == lease_receipt and call('HLEN', lease_key) == #FIELDS)
local _, lock_key, _, _, _, _, _, _, _, holder, owner, client, credential, instance,
  fencing_token, acquired_at, renewed_at, expires_at, ttl, life, execution, job, trace, request_id, metadata = unpack(record)
assert(holder == lease_id and owner == principal and fencing_token == token and token + 0 == counter
  and lock_key == LOCK_KEY and identity == IDENTITY and (hwm < counter or hwm_lease == holder))
local expires = expires_at + 0
assert(generated <= acquired_at + 0 and renewed_at + 0 <= NOW and NOW < expires and call('PEXPIRETIME', lease_key) >= expires)
assert(voided < counter and (by_clock or counter <= ceiling) and (exempt and floor < counter or registered == history))
