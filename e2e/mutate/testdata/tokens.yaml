- rule: top - a lock without a counter starts above the reclaimed ones
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "fence and 0 or t.top"
  to: "0"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: jump - tokens lie above all that an earlier history has reserved
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "t.floor, fence and"
  to: "fence and"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: compare - the leases of an abandoned history are void
  file: leaseclient/valkeystore/reserve.go
  from: "next.Voided = known.Ceiling"
  to: "_ = known"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: released - a job's lease survives a restart only with its holder
  file: leaseclient/valkeystore/registration.go
  from: 'if r.survivedRestart && !s.held'
  to: "if false && !s.held"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: shared - the successor of a lease that others have ended is registered
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "if redis.call('EXISTS', lock('shared')) == 1 then"
  to: "if false then"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: ask - a job's lease that survives a restart is compared with the registry
  file: leaseclient/valkeystore/registration.go
  from: "err == nil && known.Highest() >= ref.Token"
  to: "err == nil && known.Highest() == 1<<60"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: a restart that loses nothing voids no lease
  file: leaseclient/valkeystore/scripts/reserving.lua
  from: "if word ~= name then asked"
  to: "if word == t.history then asked"
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: no token is granted above the ceiling
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: " and token <= t.ceiling"
  to: ""
  package: leaseclient/valkeystore
  test: TestTokensAreReservedAheadAndNeverGrantedBeyond
- rule: a lock with a log is not reclaimed
  file: leaseclient/valkeystore/scripts/lib/idle.lua
  from: "lock('logq'), "
  to: ""
  package: leaseclient/valkeystore
  test: TestIdleLocksAreReclaimedAndTheirTokensKeepRising
- rule: a lock of the API is not reclaimed
  file: leaseclient/valkeystore/scripts/lib/idle.lua
  from: "fence.proved ~= 'jobs'"
  to: "false"
  package: leaseclient/valkeystore
  test: TestIdleLocksAreReclaimedAndTheirTokensKeepRising
- rule: a deleted counter is not taken for a new lock
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: "lost_counter(m, fence)\n"
  to: ""
  package: leaseclient/valkeystore
  test: TestCounterOfAJobThatWasDeletedRepeatsNoToken
- rule: memory that goes back closes the namespace
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: "tonumber(seen) > grants"
  to: "false"
  package: leaseclient/valkeystore
  test: TestUnverifiableStateClosesTheNamespace
- rule: a restart with a registry that is behind closes the namespace
  file: leaseclient/valkeystore/reserve.go
  from: 'return known.Ceiling < v.recorded.Ceiling && v.recorded.History != v.history'
  to: "return false"
  package: leaseclient/valkeystore
  test: TestUnverifiableStateClosesTheNamespace
- rule: a namespace from before its upgrade is closed
  file: leaseclient/valkeystore/registration.go
  from: "highest > 0 {"
  to: "highest > 1<<60 {"
  package: leaseclient/valkeystore
  test: TestUnverifiableStateClosesTheNamespace
- rule: format 3 starts above the registry
  file: leaseclient/valkeystore/scan.go
  from: "max(scan.highest[shard], e.Highest())"
  to: "0"
  package: leaseclient/valkeystore
  test: TestFormat3StartsAboveTheRegistry
- rule: a reservation of two histories belongs to neither
  file: couch/registry/reservation.go
  from: "a.History = ambiguous"
  to: "_ = ambiguous"
  package: couch/registry
  test: TestConflictingReservationsAreReadAsTheHighestOfEach
- rule: a release that was repeated proves no predecessor
  file: leaseclient/valkeystore/lease.go
  from: "r.Brief != nil && !first"
  to: "r.Brief == nil && first && acquisition == \"x\""
  package: leaseclient/valkeystore
  test: TestPredecessorAcrossARestart
- rule: a release from before a restart proves no predecessor
  file: leaseclient/valkeystore/scripts/lib/tokens.lua
  from: " and number(last.ended_at) >= m.changed_number"
  to: ""
  package: leaseclient/valkeystore
  test: TestPredecessorAcrossARestart
- rule: a release admits only what a commit would
  file: leaseclient/valkeystore/scripts/release.lua
  from: "if not admits then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestReleaseAdmitsNothingUnderARevivedLease
- rule: the successor of a job from before an upgrade is registered
  file: leaseclient/valkeystore/scripts/release.lua
  from: " or not of_job(fence) then"
  to: " then"
  package: leaseclient/valkeystore
  test: TestRegisteredJobLeaseStaysInvalidAfterARollback
- rule: reservations of another number of shards apply
  file: leaseclient/valkeystore/scan.go
  from: "other.Of != l.shards"
  to: "other.Of == 0"
  package: leaseclient/valkeystore
  test: TestNamespaceThatIsCreatedAgainWithOtherShardsRepeatsNoToken
- rule: A recovery lifts a store from before its upgrade above the reserved tokens.
  file: fence/recovery/recover.go
  from: 'reservesNothing && known >'
  to: 'reservesNothing && known <'
  package: fence/recovery
  test: TestRecoveryOpensABackupFromBeforeTheUpgrade
- rule: A recovery deletes no lock that has accepted writes.
  file: leaseclient/valkeystore/scripts/raise.lua
  from: "lock('done'), lock('qtn')) > 0 then"
  to: "lock('done'), lock('qtn')) > 3 then"
  package: fence/recovery
  test: TestRecoveryReportsALockOfJobsWhoseLogHasNoCounter
- rule: told - the registry knows the release of a lease of the API
  file: leaseclient/valkeystore/released.go
  from: 'return s.releaseInRegistry(ctx, r.Identity, r.Token)'
  to: "return nil"
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysInvalidAfterARollback
- rule: a process refuses the lease that it has released
  file: leaseclient/valkeystore/registration.go
  from: 'if s.released.contains('
  to: 'if false && s.released.contains('
  package: leaseclient/valkeystore
  test: TestReleaseSucceedsWithoutTheRegistryAndIsRecordedLater
- rule: a released lease that comes back does not block its target
  file: leaseclient/valkeystore/scripts/prove.lua
  from: "tonumber(ended) == fence.token"
  to: "false"
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysInvalidAfterARollback
- rule: a repeated recovery remembers that a counter was behind
  file: leaseclient/valkeystore/scripts/raise.lua
  from: "was < accepted and"
  to: "false and"
  package: fence/recovery
  test: TestRepeatedRecoveryReachesTheSameVerdict
- rule: a repeated recovery remembers that a marker was gone
  file: leaseclient/valkeystore/scripts/recovering.lua
  from: "not m and 'marker' or state"
  to: "state"
  package: fence/recovery
  test: TestRepeatedRecoveryReachesTheSameVerdict
- rule: a reservation that the registry has lost is written again
  file: leaseclient/valkeystore/reserve.go
  from: 'view.covers(token) && known.Ceiling >= view.recorded.Ceiling'
  to: "view.covers(token)"
  package: leaseclient/valkeystore
  test: TestLostReservationIsWrittenAgainBeforeTheNextRestart
- rule: an idle shard reserves after a restart
  file: leaseclient/valkeystore/lostregistry.go
  from: "case m.ceiling > 0 && ("
  to: "case false && ("
  package: leaseclient/valkeystore
  test: TestLostReservationIsWrittenAgainBeforeTheNextRestart
- rule: a server without a disk confirms a grant by a replica
  file: leaseclient/valkeystore/replicasonly.go
  from: "case replicas < need:"
  to: "case replicas < 0:"
  package: leaseclient/valkeystore
  test: TestReplicasOnlyRefusesWhatWouldNotBeSafe
- rule: a primary without a disk accepts nothing without a replica
  file: leaseclient/valkeystore/store.go
  from: " || o.ReplicasOnly) {"
  to: ") {"
  package: e2e
  test: TestManagedStoreKeepsTheGuaranteesUnderFailovers
- rule: local - after a restart others commit only once the holder has renewed
  file: leaseclient/valkeystore/registration.go
  from: 'if r.awaitsHolder && '
  to: 'if false && r.awaitsHolder && '
  package: e2e/sim
  test: TestReleasedLocalLeaseCommitsInNoEarlierState
- rule: local - only the holder vouches
  file: leaseclient/valkeystore/scripts/renew.lua
  from: "refusal = role ~= 'voucher' and"
  to: "refusal = false and"
  package: e2e/sim
  test: TestReleasedLocalLeaseCommitsInNoEarlierState
- rule: local - the release of a lease that has been ordinary is told
  file: leaseclient/valkeystore/scripts/release.lua
  from: "always_local and 'local' or 'first'"
  to: "'local'"
  package: e2e/sim
  test: TestReleasedLocalLeaseCommitsInNoEarlierState
