- rule: without a registry, a later history starts above the clock
  file: leaseclient/valkeystore/scripts/lib/clock.lua
  from: "t.floor = range > highest and range or"
  to: "t.floor = range > highest and highest + 1 or"
  package: e2e/sim
  test: TestTokensWithoutARegistry
- rule: a recovery without a registry starts above the clock
  file: leaseclient/valkeystore/scripts/recovered.lua
  from: "if m.tokens and by_clock == 'true' then"
  to: "if false then"
  package: e2e/sim
  test: TestTokensWithoutARegistry
- rule: an epoch above the clock has a range of its own
  file: leaseclient/valkeystore/scripts/lib/clock.lua
  from: "time * TOKENS_PER_MS + clock_lead(m)"
  to: "time * TOKENS_PER_MS"
  package: e2e/sim
  test: TestTokensWithoutARegistry
- rule: a recovery keeps the range of an epoch above the clock
  file: leaseclient/valkeystore/scripts/recovering.lua
  from: "if lead ~= '0' then"
  to: "if false then"
  package: e2e/sim
  test: TestTokensWithoutARegistry
- rule: without a registry, a released lease of an earlier history does not commit
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "if not asks and lease.fencing_token > m.tokens.floor then"
  to: "if not asks then"
  package: e2e/sim
  test: TestTokensWithoutARegistry
- rule: a clock that is behind the marker lowers no token
  file: leaseclient/valkeystore/scripts/lib/clock.lua
  from: "math.min(highest + BLIND_STEP, MAX_NUMBER)"
  to: "highest"
  package: e2e/sim
  test: TestLaggingClockDoesNotLowerTokens
- rule: a clock that a client has seen later lowers no token
  file: leaseclient/valkeystore/scripts/lib/clock.lua
  from: "math.max(NOW, seen_time)"
  to: "NOW"
  package: e2e/sim
  test: TestLaggingClockDoesNotLowerTokens
- rule: the floor is above every client's tokens
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "if behind_client(m, seen_in, seen, seen_token) then"
  to: "if false then"
  package: e2e/sim
  test: TestLaggingClockDoesNotLowerTokens
- rule: the clock gives no tokens beside StarIntel
  file: leaseclient/valkeystore/scripts/lib/starintel.lua
  from: "if marker[1] and not marker[2] then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestTokensStayLowWhereTheClockGivesNoRange
- rule: holders hear of the restart of a shard
  file: leaseclient/valkeystore/scripts/record_restart.lua
  from: "if first then redis.pcall"
  to: "if false then redis.pcall"
  package: leaseclient/valkeystore
  test: TestShardRestartNotifiesASurvivingSubscription
