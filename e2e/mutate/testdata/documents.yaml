- rule: a write that had no answer is repeated with the login of its worker
  file: couch/docwrite/settle.go
  from: 'x.login, x.own = p.login, true'
  to: ''
  package: couch/docwrite
  test: TestWriteWithoutAnAnswerIsRepeatedWithTheLoginOfItsWorker
- rule: a write that a function validates by user is not repeated by another
  file: couch/docwrite/settle.go
  from: 'len(v.ByUser) == 0 && '
  to: ''
  package: couch/docwrite
  test: TestModel
- rule: a settler sends no document after its claim
  file: couch/docwrite/latebody.go
  from: 'case b.claim.Late():'
  to: 'case false:'
  package: couch/docwrite
  test: TestLateBodySendsNothingAfterItsClaim
- rule: settlement waits as long as an outage lasts
  file: couch/docwrite/patience.go
  from: 'err != nil || unavailable(a.Status)'
  to: 'err == nil && a == nil'
  package: couch/docwrite
  test: TestSettlementWaitsWithoutEndOnlyForAnOutage
- rule: an error of CouchDB is tried ten times
  file: couch/docwrite/patience.go
  from: 'f.errors >= maxFailures'
  to: 'f.errors > maxFailures'
  package: couch/docwrite
  test: TestSettlementTriesAnErrorTenTimes
- rule: a missing document counts for two seconds
  file: couch/docwrite/cache.go
  from: 'keep = missingFor'
  to: ''
  package: couch/docwrite
  test: TestWinnerIsFreshForAWhileAndForItsReader
- rule: a missing answer never means that a write did not happen
  file: couch/docwrite/meaning.go
  from: "case a == nil:\n\t\treturn Doubt"
  to: "case a == nil:\n\t\treturn Gone"
  package: couch/docwrite
  test: TestWriteWithoutAnAnswerIsRepeatedWithTheLoginOfItsWorker
- rule: a write that is found is confirmed
  file: couch/docwrite/finish.go
  from: "case f.writeState == landed:\n\t\treturn as"
  to: "case f.writeState == landed && m != Conflict:\n\t\treturn as"
  package: couch/docwrite
  test: TestModel
- rule: a late refusal is compared with the document
  file: couch/docwrite/finish.go
  from: '(m == Refused || m == Gone) && !late'
  to: 'm == Refused || m == Gone'
  package: couch/docwrite
  test: TestRefusalAfterTheTimeLimitIsComparedWithTheDocument
- rule: settlement notes a creation in doubt
  file: couch/docwrite/settle.go
  from: 'x.entry.ID, doubtFor)'
  to: '"", doubtFor)'
  package: couch
  test: TestCreationInDoubtHoldsItsDeletionBack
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
  test: TestLongCreationInDoubtIsNeverCalledFailed
- rule: a repetition is carried out where nothing was written
  file: couch/docwrite/idempotency.go
  from: 'case o == leaseclient.OutcomeRefused, o =='
  to: 'case o =='
  package: couch
  test: TestKeyCarriesOutWhatWasNotWritten
- rule: a refused creation of a group is sent again by itself
  file: couch/docwrite/coalesce.go
  from: 'c.again = true'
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
  test: TestSettlementRepeatsEveryWriteOfItsOwnUser
- rule: a read takes the place of the question only for a while
  file: couch/docwrite/cache.go
  from: ' && c.clock.Boot() <= s.until'
  to: ''
  package: couch/docwrite
  test: TestWinnerIsFreshForAWhileAndForItsReader
- rule: CouchDB is asked before a write is accepted
  file: couch/docwrite/write.go
  from: 'case x.Fresh && w.Cache.Admitted(x.Database, x.Login):'
  to: 'case x.Fresh:'
  package: couch
  test: TestCreationWithAMadeUpIDNeedsNoRead
- rule: a document without an id gets its id from the key
  file: couch/idempotency.go
  from: "if key == \"\" {\n\t\treturn newDocumentID"
  to: "if true {\n\t\treturn newDocumentID"
  package: couch
  test: TestKeyGivesADocumentWithoutAnIDTheSameID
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
  test: TestOnlyDevTakesOverTheDefaultTarget
