- rule: a lower token of a stored lock is refused
  file: couch/docwrite/write.go
  from: 'if d.origins().Supersedes(x.Origin) {'
  to: 'if false {'
  package: e2e
  test: TestLateResultDoesNotReplaceANewerOne
- rule: an equal token passes
  file: fence/origin.go
  from: 'stored.Token > o.Token'
  to: 'stored.Token >= o.Token'
  package: fence
  test: TestOriginsSupersedeExactlyTheLowerTokensOfStoredLocks
- rule: a token of another lock supersedes nothing
  file: fence/origin.go
  from: 'stored.LockKey == o.LockKey && '
  to: ''
  package: fence
  test: TestOriginsSupersedeExactlyTheLowerTokensOfStoredLocks
- rule: a write without an origin keeps the list
  file: fence/origin.go
  from: "\t\treturn s\n"
  to: "\t\treturn Origins{}\n"
  package: fence
  test: TestOriginsSupersedeExactlyTheLowerTokensOfStoredLocks
- rule: a stamp of the job's own lock is no origin
  file: fence/joborigin.go
  from: 'text(HeaderLockKey) == d.Identity.LockKey()'
  to: 'false'
  package: fence
  test: TestOriginOfAJobComesFromItsHeaders
- rule: a superseded write loses no result
  file: couch/origin.go
  from: 'all[i].stored, all[i].err = true, nil'
  to: 'all[i].stored = true'
  package: e2e
  test: TestLateResultDoesNotReplaceANewerOne
- rule: a superseded write under the lease of a stale attempt stays a failure
  file: couch/origin.go
  from: ' && req.leases.AttemptStateOf(x.write.Ref.LeaseID) != fence.StaleAttempt'
  to: ''
  package: e2e
  test: TestWriteWithoutLeaseIDDuringOutdatedStaleAttemptRaisesAlert
- rule: a copy keeps the origin of its job
  file: rabbit/settle/message.go
  from: 'p.appendOrigin(table, fence.HeaderOrigin)'
  to: 'table'
  package: e2e
  test: TestCopyOfAResultKeepsItsOrigin
- rule: a copy without a stamp keeps the origin of its job
  file: rabbit/settle/message.go
  from: 'p.appendOrigin(nil, fence.HeaderOrigin)'
  to: 'nil'
  package: e2e
  test: TestCopyInATransactionKeepsItsOrigin
- rule: a settled copy keeps the origin of its job
  file: rabbit/settle/payload.go
  from: 'p.Origin, _ = f.Text()'
  to: ''
  package: e2e
  test: TestSettlementKeepsTheOrderOfResults
- rule: the commit log carries the origins of a document
  file: couch/docwrite/plan.go
  from: 'json:"origins,omitzero"'
  to: 'json:"-"'
  package: e2e
  test: TestSettlementKeepsTheOrderOfResults
- rule: a barrier keeps the stored origins
  file: couch/docwrite/barrier.go
  from: 's.Origins = stored.origins()'
  to: 's.Origins = x.Plan.Origins'
  package: e2e
  test: TestResultStoppedByABarrierSupersedesNothing
- rule: an ordered creation looks for a tombstone
  file: couch/docwrite/write.go
  from: ' && (s.winner.Exists || !x.Ordered)'
  to: ''
  package: e2e
  test: TestDeletionKeepsTheOrderOfResults
- rule: the tombstone of a loser keeps the origins of the winner
  file: couch/docwrite/conflicts.go
  from: 'n.Stamp.Origins = best.origins()'
  to: ''
  package: couch
  test: TestTombstoneOfALoserKeepsTheOriginsOfTheWinner
- rule: a streamed write records its origin
  file: couch/docwrite/streamed.go
  from: ' Origins: x.Plan.Origins,'
  to: ''
  package: e2e
  test: TestStreamedAttachmentKeepsTheOrderOfResults
- rule: a superseded row does not fail its bulk
  file: couch/bulk.go
  from: ', leaseclient.CodeSuperseded'
  to: ''
  package: e2e
  test: TestBulkRefusesOnlyItsSupersededRows
- rule: a named write has the origin of the job that it names
  file: fence/jobs/origin.go
  from: 'cmp.Or(sentLeaseID, used.LeaseID)'
  to: 'cmp.Or(used.LeaseID)'
  package: e2e
  test: TestWriteWithLeaseIDHasTheOriginOfThatJob
- rule: a recovery continues above the origins in documents
  file: couch/stamps/stamps.go
  from: 'Token: o.Token, Origin: true'
  to: 'Origin: true'
  package: e2e
  test: TestRecoveryFromDocumentsContinuesAboveTheirOrigins
- rule: a run counts once as superseded
  file: fence/jobs/alerts/origin.go
  from: 'if count.last == attempt {'
  to: 'if false {'
  package: fence/jobs
  test: TestOnlyAttemptsOfOneMessageCountAsSuperseded
- rule: observe mode foretells a superseded result
  file: fence/observe/origin.go
  from: 'o.origins[key] = before.With(origin)'
  to: ''
  package: e2e
  test: TestObserveModePredictsSupersededResults
- rule: a retry with a new message id keeps its origin
  file: fence/jobs/runs/find.go
  from: ' || of.mayBeNextStep && !t.mayBeNewResult(m, of.Job)'
  to: ''
  package: e2e
  test: TestCopyOfAResultKeepsItsOrigin
- rule: a new result with the body of a job does not get that job's origin
  file: fence/jobs/runs/find.go
  from: " && !t.mayBeNewResult(m, of.Job)"
  to: ''
  package: e2e
  test: TestNewResultWithTheBodyOfAJobIsNoRetry
- rule: results that a worker passes on keep that worker's order
  file: fence/jobs/runs/find.go
  from: 'origin.RetryLock = of.Ref.Identity.LockKey()'
  to: ''
  package: e2e
  test: TestForwardedResultsKeepTheirOrder
- rule: the order of one sender comes before that of a worker that passes its results on
  file: fence/origin.go
  from: 'all[0].Token < o.Token'
  to: 'false'
  package: e2e
  test: TestForwardedResultsKeepTheirOrder
- rule: a delayed retry has not been passed on
  file: fence/joborigin.go
  from: ' && o.RetryLock != own'
  to: ''
  package: fence
  test: TestOnlyAJobThatWasPassedOnHasASecondLock
