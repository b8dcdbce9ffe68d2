- rule: a write that had no answer is repeated with the login of its worker
  file: couch/docwrite/settle.go
  from: 'x.login, x.hasWorkerLogin = p.login, true'
  to: ''
  package: couch/docwrite
  test: TestWriteWithoutResponseIsReplayedWithWorkerCredentials
- rule: a write that a function validates by user is not repeated by another
  file: couch/docwrite/settle.go
  from: 'len(v.ByUser) == 0 && '
  to: ''
  package: couch/docwrite
  test: TestModel
- rule: a settler sends no document after its claim
  file: couch/docwrite/deadlinebody.go
  from: 'case b.claim.Late():'
  to: 'case false:'
  package: couch/docwrite
  test: TestDeadlineBodySendsNothingAfterClaimExpires
- rule: settlement waits as long as an outage lasts
  file: couch/docwrite/failures.go
  from: 'err != nil || isUnavailableStatus(a.Status)'
  to: 'err == nil && a == nil'
  package: couch/docwrite
  test: TestSettlementWaitsIndefinitelyOnlyInAnOutage
- rule: an error of CouchDB is tried ten times
  file: couch/docwrite/failures.go
  from: 'f.errors >= maxFailures'
  to: 'f.errors > maxFailures'
  package: couch/docwrite
  test: TestSettlementTriesAnErrorTenTimes
- rule: a missing document counts for two seconds
  file: couch/docwrite/cache.go
  from: 'keep = missingTTL'
  to: ''
  package: couch/docwrite
  test: TestCachedWinnerExpiresAndIsPerUser
- rule: a missing answer never means that a write did not happen
  file: couch/docwrite/classify.go
  from: "case a == nil:\n\t\treturn InDoubt"
  to: "case a == nil:\n\t\treturn DatabaseMissing"
  package: couch/docwrite
  test: TestWriteWithoutResponseIsReplayedWithWorkerCredentials
- rule: a write that is found is confirmed
  file: couch/docwrite/finish.go
  from: "case f.writeState == stateStored:\n\t\treturn as"
  to: "case f.writeState == stateStored && m != Conflict:\n\t\treturn as"
  package: couch/docwrite
  test: TestModel
- rule: a late refusal is compared with the document
  file: couch/docwrite/finish.go
  from: '(m == Refused || m == DatabaseMissing) && !late'
  to: 'm == Refused || m == DatabaseMissing'
  package: couch/docwrite
  test: TestRefusalAfterTheTimeLimitIsComparedWithTheDocument
- rule: settlement notes a creation in doubt
  file: couch/docwrite/settle.go
  from: 'x.entry.ID, deletionBlockTTL)'
  to: '"", deletionBlockTTL)'
  package: couch
  test: TestCreationInDoubtBlocksDeletion
- rule: a stored document of a later lease refuses a write
  file: couch/docwrite/check.go
  from: 's.Token > t.Token, '
  to: ''
  package: couch
  test: TestZombieWrites
- rule: a long creation goes to quarantine
  file: couch/docwrite/settle.go
  from: 'x.quarantine("the document was too long for the commit log")'
  to: 'leaseclient.OutcomeRefused'
  package: couch
  test: TestLargeCreationInDoubtIsNeverReportedAsFailed
- rule: a repetition is carried out where nothing was written
  file: couch/docwrite/idempotency.go
  from: 'case o == leaseclient.OutcomeRefused, o =='
  to: 'case o =='
  package: couch
  test: TestIdempotencyKeyRetriesAnUnstoredWrite
- rule: a refused creation of a group is sent again by itself
  file: couch/docwrite/coalesce.go
  from: 'c.sendAlone = true'
  to: ''
  package: couch
  test: TestCreationsThatWaitAreCoalesced
- rule: two creations of one lease stay a conflict
  file: couch/docwrite/conflicts.go
  from: ' && d.Stamp.Token != n.Stamp.Token'
  to: ''
  package: couch
  test: TestCreationWithoutQuorumRemovesNoCreationOfItsOwnLease
- rule: a write that CouchDB has not read is cancelled
  file: couch/docwrite/finish.go
  from: "as(leaseclient.OutcomeCancelled, Result{Response: a})"
  to: "as(leaseclient.OutcomeRefused, Result{Response: a})"
  package: couch/docwrite
  test: TestWriteThatCouchDBHasNotReadIsCancelled
- rule: settlement writes no design document of another user
  file: couch/docwrite/settle.go
  from: '!strings.HasPrefix(x.ID, "_design/")'
  to: '!strings.HasPrefix(x.ID, "_never/")'
  package: couch/docwrite
  test: TestSettlementWritesNoDesignDocumentOfAnotherUser
- rule: settlement repeats a write that no function validates by user
  file: couch/docwrite/permissions.go
  from: 'found && readsUser(source)'
  to: 'found'
  package: couch/docwrite
  test: TestSettlementWritesNoDesignDocumentOfAnotherUser
- rule: settlement repeats a write of its own user
  file: couch/docwrite/settle.go
  from: 'x.Plan.User == basicUser(e.Login)'
  to: 'false'
  package: couch/docwrite
  test: TestSettlementReplaysEveryWriteOfItsOwnUser
- rule: a read takes the place of the question only for a while
  file: couch/docwrite/cache.go
  from: ' && c.clock.Boot() <= s.until'
  to: ''
  package: couch/docwrite
  test: TestCachedWinnerExpiresAndIsPerUser
- rule: CouchDB is asked before a write is accepted
  file: couch/docwrite/write.go
  from: 'case x.GeneratedID && w.Cache.HasAccess(x.Database, x.Login):'
  to: 'case x.GeneratedID:'
  package: couch
  test: TestCreationWithAGeneratedIDNeedsNoRead
- rule: a document without an id gets its id from the key
  file: couch/idempotency.go
  from: "if key == \"\" {\n\t\treturn newDocumentID"
  to: "if true {\n\t\treturn newDocumentID"
  package: couch
  test: TestIdempotencyKeyGeneratesTheSameDocumentID
- rule: no request follows an empty list on its connection
  file: couch/client/retire.go
  from: "res.Body == http.NoBody && callsDesignFunction(r.URL.EscapedPath())"
  to: "false"
  package: couch/client
  test: TestConnectionIsNotReusedIfCouchDBMayCloseIt
- rule: only dev takes over the documents of the target default
  file: cmd/fencerider/internal/app/adapters.go
  from: 'if !s.UnderDev {'
  to: 'if false {'
  package: e2e
  test: TestOnlyDevTakesOverTheDefaultKey
