- rule: only the current lease commits
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "  if not holds then return { 'lease_lost', text(NOW) } end"
  to: ""
  package: leaseclient/valkeystore
  test: TestBeginNeedsTheExactActiveLease
- rule: a commit needs the owner of the lease
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "and lease.owner_principal_id == principal"
  to: ""
  package: leaseclient/valkeystore
  test: TestBeginNeedsTheExactActiveLease
- rule: the writes of a predecessor come first
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "if left > 0 and"
  to: "if false and"
  package: leaseclient/valkeystore
  test: TestSuccessorBeginsOnlyWhenThePredecessorIsSettled
- rule: a repeated id has the same content
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "if conflict then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestFinishedCommitIDIsRefusedForAnotherPayload
- rule: only one attempt sends a commit
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "if in_flight then return"
  to: "if false then return"
  package: leaseclient/valkeystore
  test: TestAnotherAttemptWaitsForTheOneInFlight
- rule: nothing is accepted right after a restart
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "NOW < m.changed_number + tonumber(quiet)"
  to: "false"
  package: leaseclient/valkeystore
  test: TestNothingIsAcceptedWhileLostCommitsMayBeInFlight
- rule: a lease is registered before it commits
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "if registered ~= m.history then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestRegistryThatRefusesOrFails
- rule: the log is bounded
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "if open > most or "
  to: "if "
  package: leaseclient/valkeystore
  test: TestLogIsBounded
- rule: a lock has one settler at a time
  file: leaseclient/valkeystore/scripts/claim.lua
  from: "claim.claimer ~= claimer then"
  to: "false then"
  package: leaseclient/valkeystore
  test: TestSuccessorBeginsOnlyWhenThePredecessorIsSettled
- rule: the sweeper leaves a standing lease alone
  file: leaseclient/valkeystore/scripts/claim.lua
  from: "if mode == 'sweep' and lease"
  to: "if false and lease"
  package: leaseclient/valkeystore
  test: TestSweepSkipsAnActiveLease
