- rule: an accepted commit is in the log with its effect
  file: leaseclient/valkeystore/scripts/begin.lua
  from: "if with_effect > 0 then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestSuccessorBeginsOnlyWhenThePredecessorIsSettled
- rule: a refusal waits until the store has its ending
  file: couch/docwrite/refusal.go
  from: "!x.Accepted.AwaitEnding(ctx)"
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
  from: "c.endings.add(a.lockKey, v, withdrawal{})"
  to: "c.endings.add(a.lockKey, v, last); last = withdrawal{}"
  package: fence
  test: TestRefusalWaitsUntilNoCopyOfItsBeginCanBeAccepted
- rule: new commits wait for a refusal that the store lacks
  file: fence/refusal.go
  from: "q.hold(a.Commit.Kind)"
  to: "func() {}"
  package: fence
  test: TestRefusalWaitsUntilTheStoreHasItsEnding
- rule: a Begin outlasts a caller that leaves
  file: fence/begin.go
  from: "return c.opts.Log.Begin(ctx, req)"
  to: "_ = ctx; return c.opts.Log.Begin(caller, req)"
  package: fence
  test: TestBeginWhoseCallerLeavesIsWithdrawnOnlyIfTheStoreIsSilent
- rule: a settler sends within the arrival bound of its latest claim
  file: fence/claim.go
  from: " && p.ask()"
  to: ""
  package: fence
  test: TestSettlerSendsNoForgottenCommitAfterThePause
- rule: a slow settler claims again
  file: fence/claim.go
  from: "p.asked = now"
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
  from: "s.uses(n.LeaseID)"
  to: "false"
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysOverForAnAdopterThatHasHeardOfIt
- rule: an adopter remembers an end that it has inspected
  file: leaseclient/valkeystore/released.go
  from: "s.uses(l.LeaseID)"
  to: "false"
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysOverForAnAdopterThatHasHeardOfIt
- rule: a process remembers the lease of a refused commit
  file: leaseclient/valkeystore/commitlog.go
  from: "s.noteEnd(r.Ref.LeaseID)"
  to: ""
  package: leaseclient/valkeystore
  test: TestReleasedLeaseStaysOverForAnAdopterThatHasHeardOfIt
- rule: a holder remembers a rejected renewal
  file: leaseclient/valkeystore/lease.go
  from: "s.noteRejected(r)"
  to: ""
  package: leaseclient/valkeystore
  test: TestRevokedLeaseStaysOverForAHolderWhoseRenewalWasRejected
- rule: a row ends like a single write
  file: couch/bulkwrite.go
  from: "h.conclude(row.write, res)"
  to: "res.Err"
  package: couch
  test: TestEachWayOfWritingEndsAlike
- rule: the deletion of a deleted document needs no target
  file: couch/write.go
  from: "gone != nil"
  to: "false"
  package: couch
  test: TestDeletionOfADocumentThatIsGoneNeedsNoTarget
- rule: a refused merge deletes nothing
  file: couch/bulk.go
  from: "h.protectMerges(r, req, rows)"
  to: ""
  package: couch
  test: TestMergeThatTheSidecarRefusesDeletesNothing
