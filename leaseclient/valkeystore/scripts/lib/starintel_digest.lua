-- Computes the digest that StarIntel uses in the names of a lock's keys. StarIntel escapes
-- non-ASCII characters before it hashes an identity, so for such identities its digest differs from
-- this store's. The scripts compute the digest themselves, because many of them only learn the
-- identity by reading it from Valkey.

-- sha256_constants returns the first 32 bits of the fractional parts of the square roots and of
-- the cube roots of the first 64 primes (FIPS 180-4).
local function sha256_constants()
  local square, cube = {}, {}
  for n = 2, 311 do
    local divisor = 2
    while divisor * divisor <= n and n % divisor ~= 0 do divisor = divisor + 1 end
    if divisor * divisor > n then
      square[#square + 1] = math.floor(math.sqrt(n) % 1 * 2 ^ 32)
      cube[#cube + 1] = math.floor(n ^ (1 / 3) % 1 * 2 ^ 32)
    end
  end
  return square, cube
end

-- sha256 returns the 32-byte SHA-256 hash of s. It is implemented here because Valkey only provides
-- SHA-1 to scripts.
local function sha256(s)
  local band, bxor, ror, shift = bit.band, bit.bxor, bit.ror, bit.rshift
  local state, k = sha256_constants()
  s = s .. '\128' .. string.rep('\0', (55 - #s) % 64) .. struct.pack('>I4I4', 0, #s * 8)
  for at = 1, #s, 64 do
    local w = { struct.unpack('>' .. string.rep('I4', 16), s, at) }
    for i = 17, 64 do
      local x, y = w[i - 15], w[i - 2]
      w[i] = bit.tobit(w[i - 16] + bxor(ror(x, 7), ror(x, 18), shift(x, 3)) + w[i - 7] + bxor(ror(y, 17), ror(y, 19), shift(y, 10)))
    end
    local a, b, c, d, e, f, g, h = unpack(state, 1, 8)
    for i = 1, 64 do
      local t1 = h + bxor(ror(e, 6), ror(e, 11), ror(e, 25)) + bxor(band(e, f), band(bit.bnot(e), g)) + k[i] + w[i]
      local t2 = bxor(ror(a, 2), ror(a, 13), ror(a, 22)) + bxor(band(a, b), band(a, c), band(b, c))
      a, b, c, d, e, f, g, h = bit.tobit(t1 + t2), a, b, c, bit.tobit(d + t1), e, f, g
    end
    for i, v in ipairs({ a, b, c, d, e, f, g, h }) do state[i] = (state[i] + v) % 2 ^ 32 end
  end
  return struct.pack('>' .. string.rep('I4', 8), unpack(state, 1, 8))
end

-- digest_text encodes a hash as unpadded base64url, the form that lock keys use.
local function digest_text(sum)
  local alphabet, out = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_', {}
  for at = 1, 33, 3 do
    local three = struct.unpack('>I3', sum .. '\0', at)
    for by = 18, 0, -6 do out[#out + 1] = string.byte(alphabet, bit.rshift(three, by) % 64 + 1) end
  end
  return string.char(unpack(out, 1, 43))
end

-- json_escape converts one multibyte UTF-8 character to a JSON \u escape with upper-case hex
-- digits, as StarIntel does.
local function json_escape(char)
  local code = string.byte(char) % 2 ^ (7 - #char)
  for i = 2, #char do code = code * 64 + string.byte(char, i) % 64 end
  if code < 0x10000 then return string.format('\\u%04X', code) end
  return string.format('\\u%04X\\u%04X', 0xD800 + bit.rshift(code - 0x10000, 10), 0xDC00 + code % 0x400)
end

-- digest_there returns StarIntel's digest of the current lock. It uses the identity that the caller
-- sent, if any, and otherwise the identity in the lock's counter record.
local DIGESTS_THERE, PRESENTED = {}, DIGEST
local function digest_there()
  if not DIGESTS_THERE[DIGEST] then
    local identity = DIGEST == PRESENTED and string.match(IDENTITY or '', '^%[".*') or redis.pcall('HGET', lock('fence'), 'identity')
    local escaped, n = string.gsub(type(identity) == 'string' and identity or '', '[\194-\244][\128-\191]+', json_escape)
    DIGESTS_THERE[DIGEST] = n > 0 and digest_text(sha256(escaped)) or DIGEST
  end
  return DIGESTS_THERE[DIGEST]
end
