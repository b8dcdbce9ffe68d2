- rule: tokens rise
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: 'counter + 1'
  to: 'counter + (fence and 0 or 1)'
  package: leaseclient/valkeystore
  test: TestTokensGrowAndSurviveEveryEnd
- rule: a lock has one lease at a time
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: "if lease then\n  note_refusal"
  to: "if false then\n  note_refusal"
  package: leaseclient/valkeystore
  test: TestAcquireConflictChangesNothing
- rule: an expired lease is not renewed
  file: leaseclient/valkeystore/scripts/renew.lua
  from: "return { 'lease_lost', text(NOW) }"
  to: 'lease = evidence_of(lease_id, fence)'
  package: leaseclient/valkeystore
  test: TestNothingRevivesAnExpiredLease
- rule: a lease ends at its time
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: '(r.expires_at > NOW and not void)'
  to: 'not void'
  package: leaseclient/valkeystore
  test: TestRace07FormerHolderDoesNotCommitAfterExpiry
- rule: no lease outlasts its longest life
  file: leaseclient/valkeystore/scripts/renew.lua
  from: 'math.min(NOW + lease.ttl_ms, last)'
  to: 'NOW + lease.ttl_ms'
  package: leaseclient/valkeystore
  test: TestRenewExtendsWithinTheLifetimeOnly
- rule: only its own instance renews or releases a lease
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: 'r.service_instance_id == instance'
  to: 'true'
  package: leaseclient/valkeystore
  test: TestRenewAndReleaseNeedEveryField
- rule: a counter below the registry stops grants
  file: leaseclient/valkeystore/scripts/lib/grant.lua
  from: "highest > counter and not"
  to: "false and not"
  package: leaseclient/valkeystore
  test: TestRegistryThatRefusesOrFails
- rule: a request id belongs to one request
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: 'first.digest ~= request_digest'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestRace09RequestIDWithAnotherBodyChangesNothing
- rule: the script judges the deadline
  file: leaseclient/valkeystore/scripts/lib/values.lua
  from: 'NOW >= tonumber(DEADLINE)'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestScriptEnforcesTheDeadline
- rule: a lost answer is an unknown outcome
  file: leaseclient/valkeystore/call.go
  from: 'if nothingRan(err) {'
  to: 'if true {'
  package: leaseclient/valkeystore
  test: TestRace02AcquireWhoseReplyIsLostIsFoundByItsRequestID
- rule: an unsteady clock stops grants
  file: leaseclient/valkeystore/clockmonitor.go
  from: 'return s.time.unsteady'
  to: 'return false'
  package: leaseclient/valkeystore
  test: TestUnsteadyClockClosesTheStoreForGrants
- rule: a lease of a clock that was ahead is taken back to now
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: 'r.renewed_at <= NOW'
  to: 'true'
  package: leaseclient/valkeystore
  test: TestFutureTimestampsAreResetToNow
- rule: a backup is no restart
  file: leaseclient/valkeystore/scripts/lib/marker.lua
  from: 'run == now_run'
  to: 'run ~= now_run'
  package: leaseclient/valkeystore
  test: TestBackupOfTheLeaseStoreIsNoRestart
- rule: a withdrawn commit leaves its id free
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "ended.outcome ~= 'cancelled'"
  to: 'true'
  package: leaseclient/valkeystore
  test: TestBeginIsIdempotentByCommitID
- rule: a writer settles its own commits of before a restart
  file: leaseclient/valkeystore/scripts/lib/log.lua
  from: 'e.accepted >= changed'
  to: 'true'
  package: leaseclient/valkeystore
  test: TestWriterDoesNotTrustItsOwnEntriesFromBeforeARestart
- rule: kept outcomes are bounded
  file: leaseclient/valkeystore/scripts/lib/log.lua
  from: 'excess > #old'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestRecordedOutcomesAreBounded
- rule: an ending runs when the memory is full
  file: leaseclient/valkeystore/scripts/end.lua
  from: ' flags=allow-oom'
  to: ''
  package: leaseclient/valkeystore
  test: TestEndSucceedsWhenMemoryIsFull
- rule: a damaged lock is not acquired
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: "if corruption then return nil, nil, corruption end\n  lease, corruption = over"
  to: "lease, corruption = over"
  package: leaseclient/valkeystore
  test: TestRace14CorruptRecordIsNeverAcquiredOver
- rule: a listing repeats no lease
  file: leaseclient/valkeystore/scripts/list.lua
  from: "'(' .. after"
  to: "'[' .. after"
  package: leaseclient/valkeystore
  test: TestListingsAreCompleteStableAndPaged
- rule: a lease of StarIntel is a conflict
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: 'hook_acquire(replaces)'
  to: 'nil'
  package: leaseclient/valkeystore
  test: TestLockIsMutuallyExclusiveWithStarIntel
- rule: a token is above the counter of StarIntel
  file: leaseclient/valkeystore/scripts/lib/starintel.lua
  from: 'return math.max(counter, c)'
  to: 'return counter'
  package: leaseclient/valkeystore
  test: TestLockIsMutuallyExclusiveWithStarIntel
- rule: a lease that StarIntel has ended is lost
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: 'hook_ended(r, fence)'
  to: 'nil'
  package: leaseclient/valkeystore
  test: TestLeaseEndedAtStarIntelIsLostHere
- rule: a lease that ends here ends at StarIntel
  file: leaseclient/valkeystore/scripts/lib/history.lua
  from: 'hook_retire(r, r.state, by)'
  to: ''
  package: leaseclient/valkeystore
  test: TestEndingALeaseAlsoEndsItAtStarIntel
- rule: a lease of StarIntel has one adopter
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "'adopter') ~= adopter"
  to: "'adopter') == nil"
  package: leaseclient/valkeystore
  test: TestAdoptedLeaseHasOneAdopter
- rule: an old token of StarIntel is not adopted
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: 'r.fencing_token <= counter'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestOnlyTheCurrentLeaseOfStarIntelIsAdopted
- rule: the pause after a restart counts from the restart
  file: leaseclient/valkeystore/scripts/lib/marker.lua
  from: "before == NO_ID and received == '0'"
  to: 'false'
  package: fence
  test: TestBeginLongAfterARestartOfTheStoreDoesNotWait
- rule: an expiry is told once
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: "retire(r, 'expired', r.expires_at)"
  to: ''
  package: leaseclient/valkeystore
  test: TestExpiryIsReportedByExactlyOneClient
- rule: format 1 has no batches
  file: leaseclient/valkeystore/scripts/begin.lua
  from: 'm.format == 1'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestStoreStopsBatchingUnderAMarkerOfFormat1
- rule: a repeated request is answered after its deadline
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: 'if known > 0 then'
  to: "if known > 0 and not check_deadline() then"
  package: leaseclient/valkeystore
  test: TestAcquireReplayReturnsTheFirstResult
- rule: no Begin runs when the memory is full
  file: leaseclient/valkeystore/scripts/begin.lua
  from: '#!lua'
  to: '#!lua flags=allow-oom'
  package: leaseclient/valkeystore
  test: TestEndSucceedsWhenMemoryIsFull
- rule: a grant needs the word of its replicas
  file: leaseclient/valkeystore/exec.go
  from: 'replicas < int64(need)'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestGrantThatNoReplicaHasIsUnknownAndItsTokenIsNeverGrantedToAnother
- rule: a contradiction of the registry closes the namespace
  file: leaseclient/valkeystore/scripts/close.lua
  from: "set_state(m.format, 'closed', why)"
  to: ''
  package: fence/recovery
  test: TestStoreThatHasForgottenGrantsNothing
- rule: a recovery makes earlier leases void
  file: leaseclient/valkeystore/scripts/lib/lease.lua
  from: 'r.acquired_at < GENERATED'
  to: 'false'
  package: fence/recovery
  test: TestHistoryOutOfOrderIsRecovered
- rule: the pause after a failover is longer where replicas count
  file: leaseclient/valkeystore/verify.go
  from: 's.opts.Bound + replicaLag'
  to: 's.opts.Bound'
  package: leaseclient/valkeystore
  test: TestPauseIsLongerWhereReplicasCount
- rule: A recovered shard without a reservation grants only tokens above those in the registry.
  file: leaseclient/valkeystore/reserve.go
  from: 'v.recorded.History == originRecovered && known.Ceiling == 0'
  to: 'false'
  package: leaseclient/valkeystore
  test: TestRecoveryIntoAUsedEpochRepeatsNoTokenOfAnOlderFormat
