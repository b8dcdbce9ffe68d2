- rule: an accepted commit is in the log with its effect
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "if with_effect > 0 then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestSuccessorBeginsOnlyWhenThePredecessorIsSettled
- rule: a refusal waits until the store has its ending
  file: couch/docwrite/refusal.go
  from: '!x.Accepted.AwaitOutcomeStored(ctx)'
  to: "false"
  package: e2e
  test: TestWriteIsRefusedOnlyWhenNoSettlerCanStoreIt
- rule: a late refusal yields to the outcome of a settler
  file: couch/docwrite/refusal.go
  from: "!x.Accepted.Late()"
  to: "true"
  package: e2e
  test: TestRefusedWriteThatASettlerHasStoredIsNotReportedAsRefused
- rule: a refusal waits for the second cancellation
  file: fence/coordinator.go
  from: 'c.outcomes.add(a.lockKey, v, outcomeWaiter{})'
  to: 'c.outcomes.add(a.lockKey, v, last); last = outcomeWaiter{}'
  package: fence
  test: TestRefusalWaitsUntilNoCopyOfItsBeginCanBeAccepted
- rule: new commits wait for a refusal that the store lacks
  file: fence/refusal.go
  from: "q.hold(a.Commit.Kind)"
  to: "func() {}"
  package: fence
  test: TestRefusalWaitsUntilTheStoreHasItsOutcome
- rule: a Begin outlasts a caller that leaves
  file: fence/begin.go
  from: "return c.opts.Log.Begin(ctx, req)"
  to: "_ = ctx; return c.opts.Log.Begin(caller, req)"
  package: fence
  test: TestCancelledBeginIsWithdrawnOnlyIfStoreDoesNotReply
- rule: a settler sends within the arrival bound of its latest claim
  file: fence/claim.go
  from: ' && p.recheck()'
  to: ""
  package: fence
  test: TestSettlerSendsNoForgottenCommitAfterThePause
- rule: a slow settler claims again
  file: fence/claim.go
  from: 'p.checkedAt = now'
  to: "_ = now"
  package: fence
  test: TestSettlementProgressesWithAServerThatNeedsTheWholeBound
- rule: a revocation is repeated when the registry has it
  file: leaseclient/valkeystore/admin.go
  from: "s.invalidateAgain(ctx, c)"
  to: "error(nil)"
  package: leaseclient/valkeystore
  test: TestRevocationHoldsIfTheStoreLosesItBeforeTheRegistryHasIt
- rule: an adopter remembers the notice of a release
  file: leaseclient/valkeystore/released.go
  from: 's.usesLease(n.LeaseID)'
  to: "false"
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysInvalidForANotifiedAdopter
- rule: an adopter remembers an end that it has inspected
  file: leaseclient/valkeystore/released.go
  from: 's.usesLease(l.LeaseID)'
  to: "false"
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysInvalidForANotifiedAdopter
- rule: a process remembers the lease of a refused commit
  file: leaseclient/valkeystore/commitlog.go
  from: 's.recordLeaseEnd(r.Ref.LeaseID)'
  to: ""
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysInvalidForANotifiedAdopter
- rule: a holder remembers a rejected renewal
  file: leaseclient/valkeystore/lease.go
  from: 's.recordRefusedRenewal(r)'
  to: ""
  package: leaseclient/valkeystore
  test: TestRevokedLeaseStaysInvalidAfterARefusedRenewal
- rule: a row ends like a single write
  file: couch/bulkwrite.go
  from: 'h.interpretResult(row.write, res)'
  to: "res.Err"
  package: couch
  test: TestAllWriteKindsHaveTheSameResults
- rule: the deletion of a deleted document needs no target
  file: couch/write.go
  from: "gone != nil"
  to: "false"
  package: couch
  test: TestDeletionOfAMissingDocumentNeedsNoKey
- rule: a refused merge deletes nothing
  file: couch/bulk.go
  from: "h.protectMerges(r, req, rows)"
  to: ""
  package: couch
  test: TestMergeThatTheSidecarRefusesDeletesNothing
