-- Asserts that the shard's marker is valid and ready for use (see open_marker), is in format 3, and
-- has a token reservation for the Valkey history that it records.
local version, marker_format, shards, seal, spread, phase, why, generation, epoch, changed_at, history, trusted, tokens = unpack(
  call('HMGET', KEYS[1], 'version', 'format', 'shards', 'state', 'spread', 'phase', 'why', 'generation', 'epoch', 'changed_at',
    'history', 'trusted', 'tokens'))
local ceiling, floor, top, voided, reserved = match(tokens, '^(%d+) (%d+) (%d+) (%d+) (.*)')
local generated, name = number(generation), generation .. '-' .. history
local by_clock = reserved ~= name and reserved == BY_CLOCK .. name
ceiling, floor, top, voided, epoch, changed_at = ceiling + 0, floor + 0, top + 0, voided + 0, number(epoch), number(changed_at)
assert(version == '2' and marker_format == '3' and shards == '0' and seal == SEALS[marker_format] and phase == 'ready' and why
  and generation == GENERATION and spread == SHARDS and generated and epoch and changed_at and (by_clock or reserved == name)
  and #history == 40 and find(history, '^%x+$') and (trusted == history or #trusted == 40 and find(trusted, '^%x+$'))
  and math.max(ceiling, floor, top, voided) <= MAX_NUMBER and call('PEXPIRETIME', KEYS[1]) == -1)
