- rule: a creation in doubt holds its deletion back
  file: couch/docwrite/memostore.go
  from: 'case doubt != "":'
  to: 'case doubt == "never":'
  package: couch
  test: TestCreationInDoubtBlocksDeletion
- rule: settlement does not end an update before its revision is replaced
  file: couch/docwrite/settle.go
  from: 'return e.writeBarrier(ctx, x, f.winner)'
  to: 'return x.outcome, nil'
  package: couch
  test: TestQuarantinedUpdateIsDeliveredOverItsBarrierOnly
- rule: a losing leaf gets no barrier
  file: couch/docwrite/barrier.go
  from: 'winner.Rev != x.Revision() || winner.Deleted'
  to: 'winner.Deleted'
  package: couch
  test: TestBarrierNeverMakesALosingLeafWin
- rule: a write that is neither found nor barred is quarantined
  file: couch/docwrite/barrier.go
  from: 'e.quarantineWithoutBarrier(x, "CouchDB refuses its barrier")'
  to: 'x.outcome'
  package: couch
  test: TestBarrierThatFailsIsNoSuccess
- rule: an error of a gateway never means that a write did not happen
  file: couch/docwrite/classify.go
  from: 'a.Status < http.StatusInternalServerError'
  to: 'a.Status != http.StatusInternalServerError'
  package: couch
  test: TestLargeCreationInDoubtIsNeverReportedAsFailed
- rule: a login lockout is no verdict on the document
  file: couch/docwrite/classify.go
  from: refusedFor(a, client.LockedOut)
  to: refusedFor(a, client.WrongPassword)
  package: couch
  test: TestSettlementSurvivesExpiredWorkerCredentials
- rule: a validation function that throws refuses the write
  file: couch/docwrite/finish.go
  from: 'm == Conflict, m == Failed, m == Refused'
  to: 'm == Conflict, m == Refused'
  package: couch
  test: TestValidationThatThrowsAnythingIsAnsweredWithoutSettlement
- rule: the sidecar's user finishes no write of a reader
  file: couch/docwrite/settle.go
  from: '(!v.ByRole || x.Plan.Writer)'
  to: 'true'
  package: couch
  test: TestSettlementFinishesForWritersOfTheRecommendedInstallation
- rule: a key belongs to one request
  file: couch/docwrite/idempotency.go
  from: 'case digest != first:'
  to: 'case digest == "":'
  package: couch
  test: TestIdempotencyKeyStaysBoundAfterADeletion
- rule: a repetition gets the first verdict
  file: couch/docwrite/finish.go
  from: 'w.SaveResult(ctx, x, r)'
  to: ''
  package: couch
  test: TestIdempotencyKeyRepeatsARefusal
- rule: a failure of settlement is tried for a minute
  file: couch/docwrite/failures.go
  from: ' || f.last.Sub(f.first) >= maxFailureDuration'
  to: ''
  package: couch/docwrite
  test: TestSettlementWaitsIndefinitelyOnlyInAnOutage
- rule: a question is shared only within a login
  file: couch/docwrite/coalesce.go
  from: 'headerDigest(x.Login)'
  to: 'headerDigest(nil)'
  package: couch/docwrite
  test: TestWinnerQueriesAreSharedWithinALogin
- rule: a bulk in a cluster is read with the repair of replicas
  file: couch/docwrite/readmany.go
  from: 'l.nodes != 1'
  to: 'l.nodes == 0'
  package: couch
  test: TestBulkGetsTheSameVerdictsFromEitherRead
- rule: a bulk is not checked against one of several leaves
  file: couch/docwrite/readmany.go
  from: 'len(leaves) != 1'
  to: 'len(leaves) == 0'
  package: couch
  test: TestBulkIsCheckedAgainstALeafThatArrivesAfterTheListOfLeaves
- rule: a bulk in a system database is read with the permission that _all_docs needs
  file: couch/docwrite/readmany.go
  from: 'strings.HasPrefix(database, "_")'
  to: 'database == ""'
  package: couch
  test: TestBulkInASystemDatabaseIsReadWithAllDocs
- rule: a worker's read does not count in a cluster
  file: couch/docwrite/write.go
  from: 'justRead && w.Client.HasOneReplica(ctx, w.Cache, x.Database, x.Login)'
  to: 'justRead'
  package: couch
  test: TestLaggingReplicaGetsNoWriteOfAnOldRevision
- rule: relock does not trust the listing of a cluster
  file: couch/restamp.go
  from: 'm.upstream.HasOneReplica(ctx, m.writer.Cache, database, m.header)'
  to: 'true'
  package: couch
  test: TestLaggingReplicaGetsNoWriteOfAnOldRevision
- rule: a shared lookup in a cluster asks a quorum
  file: couch/docwrite/coalesce.go
  from: 'w.Client.layoutOf(ctx, w.Cache, first.Database, first.Login).nodes != 1'
  to: 'false'
  package: couch/docwrite
  test: TestSharedLookupInAClusterAsksAQuorum
- rule: the validation functions of a cluster are read from a quorum
  file: couch/docwrite/permissions.go
  from: 'if mayLag {'
  to: 'if mayLag && false {'
  package: couch/docwrite
  test: TestValidationFunctionsOfAClusterAreReadFromAQuorum
- rule: the reservations of a cluster are read from a quorum
  file: couch/registry/reservation.go
  from: 'len(ceilings) == 0'
  to: 'true'
  package: couch/registry
  test: TestCeilingsOfAClusterComeFromAQuorum
- rule: a document on an unreachable node does not count as missing
  file: couch/docwrite/readmany.go
  from: 'len(slices.Compact(slices.Sorted(slices.Values(all))))'
  to: 'min(len(all), l.replicas)'
  package: couch/docwrite
  test: TestDocumentsOfAnAbsentNodeAreNotTakenForMissing
