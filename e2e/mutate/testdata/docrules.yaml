- rule: a 425 cancels the write
  file: couch/docwrite/classify.go
  from: ', a.Status == http.StatusTooEarly:'
  to: ':'
  package: couch/docwrite
  test: TestWriteThatCouchDBHasNotReadIsCancelled
- rule: a 429 cancels the write
  file: couch/docwrite/classify.go
  from: 'a.Status == http.StatusTooManyRequests, '
  to: ''
  package: couch/docwrite
  test: TestWriteThatCouchDBHasNotReadIsCancelled
- rule: a 401 cancels the write
  file: couch/docwrite/classify.go
  from: 'a.Status == http.StatusUnauthorized, '
  to: ''
  package: couch/docwrite
  test: TestWriteThatCouchDBHasNotReadIsCancelled
- rule: a 408 leaves the write in doubt
  file: couch/docwrite/classify.go
  from: "http.StatusRequestTimeout:\n\t\treturn InDoubt"
  to: "http.StatusRequestTimeout:\n\t\treturn Refused"
  package: couch/docwrite
  test: TestWriterOutcomeFollowsTheResponse
- rule: another 500 leaves the write in doubt
  file: couch/docwrite/classify.go
  from: "return Failed\n\t}\n\treturn InDoubt"
  to: "return Failed\n\t}\n\treturn Refused"
  package: couch/docwrite
  test: TestWriterOutcomeFollowsTheResponse
- rule: an error of a script refuses the write
  file: couch/docwrite/classify.go
  from: "MatchString(e.Error):\n\t\treturn Refused"
  to: "MatchString(e.Error):\n\t\treturn InDoubt"
  package: couch/docwrite
  test: TestWriterOutcomeFollowsTheResponse
- rule: a missing database refuses the write of its writer
  file: couch/docwrite/finish.go
  from: '(m == Refused || m == DatabaseMissing)'
  to: 'm == Refused'
  package: couch/docwrite
  test: TestWriterOutcomeFollowsTheResponse
- rule: a 409 refuses a write that is not found
  file: couch/docwrite/finish.go
  from: 'case m == Conflict, m == Failed'
  to: 'case m == Failed'
  package: couch/docwrite
  test: TestWriterOutcomeFollowsTheResponse
- rule: a write whose answer was lost is answered 201
  file: couch/docwrite/finish.go
  from: '&Response{http.StatusCreated,'
  to: '&Response{http.StatusAccepted,'
  package: couch/docwrite
  test: TestLostResponseIsRebuiltFromTheDocument
- rule: a 500 for a whole bulk leaves its documents in doubt
  file: couch/docwrite/bulk.go
  from: ' && res.Status < http.StatusInternalServerError'
  to: ''
  package: couch/docwrite
  test: TestBulkThatCouchDBAnswersWith500IsInDoubt
- rule: each document of a bulk in doubt gets its own row
  file: couch/docwrite/bulk.go
  from: 'out[indexes[n]] = r'
  to: 'out[indexes[n/2]] = r'
  package: couch/docwrite
  test: TestBulkThatCouchDBAnswersWith500IsInDoubt
- rule: a settler takes no 425 or 429 for a refusal
  file: couch/docwrite/settle.go
  from: 'case m == Busy, m == DatabaseMissing,'
  to: 'case m == DatabaseMissing,'
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a settler tries a 425 for a minute
  file: couch/docwrite/failures.go
  from: 'http.StatusTooEarly, '
  to: ''
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a settler tries a 429 for a minute
  file: couch/docwrite/failures.go
  from: 'http.StatusTooManyRequests, '
  to: ''
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a settler tries an error of a gateway for a minute
  file: couch/docwrite/failures.go
  from: 'http.StatusBadGateway, '
  to: ''
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a failing document makes its lock wait for 60 s
  file: couch/docwrite/failures.go
  from: 'maxFailureDuration = time.Minute'
  to: 'maxFailureDuration = 90 * time.Second'
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a lockout of the sidecar is tried ten times
  file: couch/docwrite/settle.go
  from: '(x.hasWorkerLogin || a.Status == http.StatusForbidden)'
  to: 'x.hasWorkerLogin'
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a write is barred after its last try
  file: couch/docwrite/settle.go
  from: 'limit, x.outcome = shortTimeout, x.quarantine("its settlement fails again and again")'
  to: 'limit = shortTimeout'
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a settler bars a write that CouchDB refuses
  file: couch/docwrite/settle.go
  from: "keep)\n\t\tx.outcome = leaseclient.OutcomeRefused"
  to: "keep)\n\t\treturn leaseclient.OutcomeRefused, nil"
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a repetition that the guard refuses as late goes to quarantine
  file: couch/docwrite/settle.go
  from: ', refusedFor(a, leaseLostPrefix):'
  to: ':'
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a barrier has the stored content
  file: couch/docwrite/barrier.go
  from: 'Doc: doc}'
  to: 'Doc: []byte("{}")}'
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a barrier has a stamp of its own
  file: couch/docwrite/barrier.go
  from: 's.CommitID = barrierID(x.entry.ID, x.outcome)'
  to: ''
  package: couch/docwrite
  test: TestReplayerOutcomeFollowsTheResponse
- rule: a settler removes the conflict behind a 202
  file: couch/docwrite/settle.go
  from: 'return "", e.resolve(ctx, x, x.login)'
  to: 'return leaseclient.OutcomeConfirmed, nil'
  package: couch/docwrite
  test: TestCreationWithoutQuorumIsComparedWithOtherReplicas
- rule: two creations under two locks stay a conflict
  file: couch/docwrite/conflicts.go
  from: 'd.Stamp.LockKey == n.Stamp.LockKey && '
  to: ''
  package: couch/docwrite
  test: TestCreationWithoutQuorumIsComparedWithOtherReplicas
- rule: the loser of a 202 is told that its lease is lost
  file: couch/docwrite/finish.go
  from: 'CheckStamp(best.Stamp, x.stampCheck())'
  to: 'nil'
  package: couch
  test: TestWriteWithoutQuorumWinsOrIsRefused
- rule: the tombstone of a loser has a stamp
  file: couch/docwrite/conflicts.go
  from: 'StampPath: n.StampPath, Doc:'
  to: 'StampPath: "other", Doc:'
  package: couch/docwrite
  test: TestCreationWithoutQuorumIsComparedWithOtherReplicas
- rule: a long write is repeated while its worker waits
  file: couch/docwrite/settle.go
  from: 'x.Doc, x.Plan.BodyOmitted = p.doc, false'
  to: ''
  package: couch/docwrite
  test: TestLargeUpdateIsReplayedOnlyWhileItsWorkerWaits
- rule: a long update is barred when its worker waits no longer
  file: couch/docwrite/pending.go
  from: 'w.doc = nil'
  to: ''
  package: couch/docwrite
  test: TestLargeUpdateIsReplayedOnlyWhileItsWorkerWaits
- rule: a streamed write is not repeated
  file: couch/docwrite/finish.go
  from: 'if !x.streamed {'
  to: 'if true {'
  package: couch/docwrite
  test: TestStreamedCreationInDoubtGoesToQuarantine
- rule: the worker of a quarantined write is told that the outcome is unknown
  file: couch/docwrite/finish.go
  from: "leaseclient.OutcomeRefused {\n\t\treturn Result{Err: OutcomeUnknown()}"
  to: "leaseclient.OutcomeRefused {\n\t\treturn Result{Err: notWritten()}"
  package: couch/docwrite
  test: TestStreamedCreationInDoubtGoesToQuarantine
- rule: a creation that brings its revision along is settled with it
  file: couch/docwrite/settle.go
  from: ', x.Plan.query()...)'
  to: ')'
  package: couch
  test: TestCreationsOfV020AreSettled
- rule: a creation in doubt holds deletions back for 60 s
  file: couch/docwrite/memostore.go
  from: 'deletionBlockTTL = time.Minute'
  to: 'deletionBlockTTL = 59 * time.Second'
  package: couch/docwrite
  test: TestCreationInDoubtBlocksDeletionsForAMinute
- rule: a creation in doubt holds deletions back no longer than 60 s
  file: couch/docwrite/memostore.go
  from: 'deletionBlockTTL = time.Minute'
  to: 'deletionBlockTTL = 61 * time.Second'
  package: couch/docwrite
  test: TestCreationInDoubtBlocksDeletionsForAMinute
- rule: a creation in doubt holds no update back
  file: couch/docwrite/memostore.go
  from: 'x.Deletes && x.Loser == nil'
  to: 'x.Loser == nil'
  package: couch/docwrite
  test: TestCreationInDoubtBlocksDeletionsForAMinute
- rule: a creation in doubt holds a deletion of a bulk back
  file: couch/docwrite/memostore.go
  from: 'w.admit(ctx, x, inDoubt)'
  to: 'w.admit(ctx, x, inDoubt && false)'
  package: couch
  test: TestCreationInDoubtBlocksDeletion
- rule: the sidecar compares a creation with the tombstone
  file: couch/docwrite/check.go
  from: 'CheckStamp(d.Stamp, t); err != nil'
  to: 'CheckStamp(d.Stamp, t); err != nil && !d.Deleted'
  package: couch/docwrite
  test: TestCreationIsComparedWithTheTombstone
- rule: a repetition is carried out up to 100 times
  file: couch/docwrite/idempotency.go
  from: 'n <= maxAttempts'
  to: 'n < maxAttempts'
  package: couch/docwrite
  test: TestIdempotencyKeyAllows100Attempts
- rule: a repetition is carried out no more than 100 times
  file: couch/docwrite/idempotency.go
  from: 'maxAttempts = 100'
  to: 'maxAttempts = 101'
  package: couch/docwrite
  test: TestIdempotencyKeyAllows100Attempts
- rule: the id of a repetition has the number of its attempt
  file: couch/docwrite/idempotency.go
  from: 'strconv.Itoa(n)'
  to: '"2"'
  package: couch/docwrite
  test: TestIdempotencyKeyAllows100Attempts
- rule: a refusal of the lease is no verdict on a key
  file: couch/docwrite/idempotency.go
  from: ' || refusedFor(a, leaseLostPrefix)'
  to: ''
  package: couch/docwrite
  test: TestIdempotencyKeyForgetsALeaseRefusal
- rule: the verdict on a key is kept for an hour
  file: couch/docwrite/idempotency.go
  from: 'idempotencyTTL = time.Hour'
  to: 'idempotencyTTL = time.Minute'
  package: couch/docwrite
  test: TestIdempotencyKeyKeepsItsResultForAnHour
- rule: the repetition of an open attempt sends nothing
  file: couch/docwrite/idempotency.go
  from: ' && last != leaseclient.OutcomeUnknown:'
  to: ':'
  package: couch/docwrite
  test: TestRepetitionOfAnOpenAttemptSendsNothing
- rule: the digest of a request is kept before its write is accepted
  file: couch/docwrite/memostore.go
  from: 'return w.bindIdempotencyKey(ctx, x)'
  to: 'return nil'
  package: couch/docwrite
  test: TestRepetitionOfAnOpenAttemptSendsNothing
- rule: a repetition gets the revision that carries its commit id
  file: couch/docwrite/idempotency.go
  from: 'return w.savedResponse(x, f.revision.Rev), nil'
  to: 'return nil, OutcomeUnknown()'
  package: couch/docwrite
  test: TestRepetitionOfAnOpenAttemptSendsNothing
- rule: a repetition replaces the barrier of an earlier attempt
  file: couch/docwrite/idempotency.go
  from: 'x.Rev, x.Winner = f.winner.Rev.String(), f.winner'
  to: ''
  package: couch/docwrite
  test: TestRepetitionReplacesTheBarrierOfAnEarlierAttempt
- rule: a key counts under one lock
  file: couch/idempotency.go
  from: 'lockKey + "\x00" + key'
  to: 'key'
  package: couch
  test: TestIDsDeriveFromIdempotencyKeyAndScope
- rule: a key counts for one document
  file: couch/idempotency.go
  from: 'lockKey + "\x00" + key + "\x00" + part'
  to: 'lockKey + "\x00" + key'
  package: couch
  test: TestIDsDeriveFromIdempotencyKeyAndScope
- rule: a document without an id gets its id from the database
  file: couch/idempotency.go
  from: 'database + "\x00" + key'
  to: 'key'
  package: couch
  test: TestIDsDeriveFromIdempotencyKeyAndScope
- rule: the first question is sent at once
  file: couch/docwrite/sharing.go
  from: 'if before != nil {'
  to: "if before == nil {\n\t\ttime.Sleep(maxShareWait)\n\t} else {"
  package: couch/docwrite
  test: TestCallsThatWaitShareARequest
- rule: further questions wait at most 50 ms
  file: couch/docwrite/sharing.go
  from: 'maxShareWait = 50 *'
  to: 'maxShareWait = 60 *'
  package: couch/docwrite
  test: TestQueriesWaitForThePreviousOneFor50ms
- rule: questions that wait are sent together
  file: couch/docwrite/coalesce.go
  from: 'if !nearDeadline(ctx) {'
  to: 'if nearDeadline(ctx) {'
  package: couch/docwrite
  test: TestQueriesWaitForThePreviousOneFor50ms
- rule: a document that has been written gets a question of its own
  file: couch/docwrite/coalesce.go
  from: 'revs, known := found[q.ID]; known && len(revs) == 0'
  to: '_, known := found[q.ID]; known'
  package: couch/docwrite
  test: TestQueriesWaitForThePreviousOneFor50ms
- rule: a write asks by itself where the shared question fails
  file: couch/docwrite/coalesce.go
  from: 'known && len(revs) == 0'
  to: '!known || len(revs) == 0'
  package: couch/docwrite
  test: TestWinnerQueriesAreSharedWithinALogin
- rule: creations that wait share a request
  file: couch/docwrite/coalesce.go
  from: 'len(x.Query) > 0 ||'
  to: 'len(x.Query) >= 0 ||'
  package: couch/docwrite
  test: TestOnlyCreationsOfOneLoginShareARequest
- rule: creations share a request only within a login
  file: couch/docwrite/coalesce.go
  from: 'headerDigest(x.Header)'
  to: 'headerDigest(nil)'
  package: couch/docwrite
  test: TestOnlyCreationsOfOneLoginShareARequest
- rule: updates are sent one by one
  file: couch/docwrite/write.go
  from: "if x.Rev == \"\" {\n\t\treturn w.create"
  to: "if x.ID != \"\" {\n\t\treturn w.create"
  package: couch/docwrite
  test: TestOnlyCreationsOfOneLoginShareARequest
- rule: a creation whose time limit has passed is left out of its group
  file: couch/docwrite/coalesce.go
  from: 'c.Accepted.Late() || '
  to: ''
  package: couch/docwrite
  test: TestLateCreationIsLeftOutOfItsGroup
- rule: each creation of a group without a clear answer is in doubt
  file: couch/docwrite/coalesce.go
  from: 'case InDoubt:'
  to: "case InDoubt:\n\t\t\tc.sendAlone = true"
  package: couch/docwrite
  test: TestUnclearGroupResponseLeavesEachCreationInDoubt
- rule: the roles of a login are asked only once a minute
  file: couch/docwrite/permissions.go
  from: 'w.Cache.put(about, cacheEntry{mayWrite: writer}, rolesTTL)'
  to: ''
  package: couch/docwrite
  test: TestRolesAreFetchedOnceAMinute
- rule: the roles of a login count no longer than a minute
  file: couch/docwrite/cache.go
  from: 'rolesTTL = time.Minute'
  to: 'rolesTTL = time.Hour'
  package: couch/docwrite
  test: TestRolesAreFetchedOnceAMinute
- rule: the roles of a login count for no other login
  file: couch/docwrite/permissions.go
  from: 'cacheKey{user: headerDigest(login)}'
  to: 'cacheKey{}'
  package: couch/docwrite
  test: TestRolesAreFetchedOnceAMinute
- rule: a winner that was shown counts for 10 s
  file: couch/docwrite/cache.go
  from: 'winnerTTL = 10 *'
  to: 'winnerTTL = 11 *'
  package: couch/docwrite
  test: TestRecentResponseReplacesTheAccessCheck
- rule: a missing document counts no longer than 2 s
  file: couch/docwrite/cache.go
  from: 'missingTTL = 2 *'
  to: 'missingTTL = 3 *'
  package: couch/docwrite
  test: TestRecentResponseReplacesTheAccessCheck
- rule: a chosen id needs no question for 10 s
  file: couch/docwrite/cache.go
  from: 'cacheEntry{}, winnerTTL)'
  to: 'cacheEntry{}, rolesTTL)'
  package: couch/docwrite
  test: TestRecentResponseReplacesTheAccessCheck
- rule: the read of a worker takes the place of the question
  file: couch/readcache.go
  from: 'err == nil && !d.Deleted'
  to: 'err == nil && d.Deleted'
  package: couch
  test: TestReadCacheSavesTheReadOfAnUpdate
- rule: an update is asked about with the login of its worker
  file: couch/docwrite/write.go
  from: 'return w.Client.FetchWinner(ctx, x.Database, x.ID, x.StampPath, x.Login)'
  to: 'return w.Client.FetchWinner(ctx, x.Database, x.ID, x.StampPath, nil)'
  package: couch/docwrite
  test: TestWriteOfALoginThatCouchDBRefusesIsNotAccepted
- rule: the log never sees a login
  file: couch/docwrite/permissions.go
  from: 'return "", writer, nil'
  to: 'return login.Get("Authorization"), writer, nil'
  package: couch/docwrite
  test: TestCommitLogNeverContainsCredentials
- rule: the login of the sidecar takes the place of an expired one
  file: couch/docwrite/settle.go
  from: 'ok && x.hasWorkerLogin && a.Status'
  to: 'ok && !x.hasWorkerLogin && a.Status'
  package: couch/docwrite
  test: TestSidecarCredentialsReplaceExpiredOnes
- rule: settlement repeats the write of a worker that has a role of a writer
  file: couch/docwrite/permissions.go
  from: ' || r == "fencerider-worker"'
  to: ''
  package: couch
  test: TestSettlementFinishesForWritersOfTheRecommendedInstallation
- rule: a creation is an ordinary write without a revision
  file: couch/docwrite/client.go
  from: 'request.Document(database, id, query...)'
  to: 'request.Document(database, id, append(query, request.NewParam("new_edits", "false"))...)'
  package: couch/docwrite
  test: TestCreationArrivingAfterItsReplayIsAConflict
- rule: an update names the revision that it replaces
  file: couch/docwrite/write.go
  from: 'x.Stamped(x.Accepted.Stamp)'
  to: 'Payload{ID: x.ID, StampPath: x.StampPath, Doc: x.Doc}.Stamped(x.Accepted.Stamp)'
  package: couch/docwrite
  test: TestOnlyCreationsOfOneLoginShareARequest
- rule: the stored document of another lock refuses a write
  file: couch/docwrite/check.go
  from: 't.Shared || t.FormerLock != "" && s.LockKey == t.FormerLock'
  to: 't.Shared || t.FormerLock == "" || s.LockKey == t.FormerLock'
  package: couch/docwrite
  test: TestCreationIsComparedWithTheTombstone
- rule: the stamp of a streamed write has no time limit
  file: couch/docwrite/barrier.go
  from: 'o.Without("accepted_at", "not_after")'
  to: 'o.Without("accepted_at")'
  package: couch/docwrite
  test: TestStreamedCreationInDoubtGoesToQuarantine
- rule: guard status shows a guard that was changed
  file: couch/guard.go
  from: 'text == d.Validate && d.Guard.Version'
  to: 'text != "" && d.Guard.Version'
  package: couch
  test: TestGuardIsInstalledOnceAndRemoved
- rule: guard status shows a missing guard
  file: couch/guard.go
  from: 'State: GuardAbsent}'
  to: 'State: GuardCurrent}'
  package: couch
  test: TestGuardIsInstalledOnceAndRemoved
- rule: guard remove removes the guard
  file: couch/guard.go
  from: '.Delete(ctx, GuardDocument, d.Rev)'
  to: '.GetRev(ctx, GuardDocument)'
  package: couch
  test: TestGuardIsInstalledOnceAndRemoved
- rule: guard remove leaves a foreign document alone
  file: couch/guard.go
  from: "case d.Guard == nil:\n\t\treturn false, errForeignGuard()\n\t}"
  to: '}'
  package: couch
  test: TestGuardIsInstalledOnceAndRemoved
- rule: the guard adopts documents without a stamp
  file: couch/guard.js
  from: 'guard.adopt && old === undefined'
  to: 'false'
  package: couch
  test: TestGuardAdoptsDocumentsThatHaveNoStamp
- rule: the guard takes a stamp without a time limit as not late
  file: couch/guard.js
  from: 'guard.late && mine.not_after !== undefined'
  to: 'guard.late'
  package: couch
  test: TestGuardOfSharedDocumentsAndLateWrites
- rule: the guard refuses a late write only on demand
  file: couch/guard.js
  from: 'guard.late && '
  to: ''
  package: couch
  test: TestGuardRefusesWritesThatBypassTheSidecar
- rule: guard status fails where a guard is missing
  file: cmd/fencerider/internal/cli/guard.go
  from: 'err == nil && missing'
  to: 'err != nil && missing'
  package: cmd/fencerider/internal/cli
  test: TestGuardCommand
- rule: the store decides about every commit
  file: fence/begin.go
  from: 'if gateOff {'
  to: 'if gateOff || len(commits) == 1 {'
  package: fence
  test: TestBeginFailsWhileTheStoreIsDown
- rule: endings wait for the next Begin some 20 ms at the most
  file: fence/lockoutcomes.go
  from: 'piggybackDelay = 20 *'
  to: 'piggybackDelay = 30 *'
  package: fence
  test: TestOutcomeWaitsForTheNextBeginFor20ms
- rule: endings wait while Begins come one after the other
  file: fence/outcomequeue.go
  from: 'q.dequeue(key, n, nil, true)'
  to: 'q.dequeue(key, n, nil, false)'
  package: fence
  test: TestOutcomeWaitsForTheNextBeginFor20ms
- rule: endings go along with the next Begin
  file: fence/begin.go
  from: 'req.Endings = c.outcomes.piggyback(req.Ref.LockKey)'
  to: ''
  package: fence
  test: TestOutcomeWaitsForTheNextBeginFor20ms
- rule: the ending of a job waits 20 ms
  file: fence/lockoutcomes.go
  from: 'piggybackDelay = 20 *'
  to: 'piggybackDelay = 40 *'
  package: fence
  test: TestOutcomeBatchPiggybacksOnNextCallOfJob
- rule: the release takes the last endings along
  file: fence/outcomebatch.go
  from: 'outcomes := b.queue.piggyback(b.lockKey)'
  to: 'var outcomes []leaseclient.Ending'
  package: fence
  test: TestOutcomeBatchPiggybacksOnNextCallOfJob
- rule: an ending brings its receipt back
  file: fence/coordinator.go
  from: 'Receipt: a.receipt, Forget: a.Commit.Once && a.receipt != ""'
  to: 'Forget: false'
  package: fence
  test: TestOutcomeCarriesItsReceipt
- rule: the store keeps no record of a commit that nobody can ask for
  file: fence/coordinator.go
  from: 'a.Commit.Once && a.receipt != ""'
  to: 'false'
  package: fence
  test: TestOutcomeCarriesItsReceipt
- rule: the next request leaves when the one before it is answered
  file: fence/groupcommit.go
  from: "defer q.stepDown()\n\tgroup, err := q.take(leader)"
  to: "group, err := q.take(leader)\n\tq.stepDown()"
  package: fence
  test: TestBeginsThatWaitShareOneCall
- rule: a Begin without an answer is repeated as the same attempt
  file: fence/begin.go
  from: 'req.Endings = nil'
  to: 'req.Endings, req.Attempt = nil, req.Attempt+"0"'
  package: fence
  test: TestLostBeginReplyIsResolvedByCommitIDs
- rule: a refusal after a silence leaves the outcome unknown
  file: fence/begin.go
  from: '!replyLost || code == leaseclient.CodeLost'
  to: '!replyLost || code != leaseclient.CodeOutcomeUnknown'
  package: fence
  test: TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure
- rule: a lost lease after a silence has accepted nothing
  file: fence/begin.go
  from: ' || code == leaseclient.CodeLost'
  to: ''
  package: fence
  test: TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure
- rule: a Begin is repeated after settlement
  file: fence/begin.go
  from: "\t\t\t\tcontinue\n\t\t\t}\n\t\t\terr = beginTimeout(err)"
  to: "\t\t\t}\n\t\t\terr = beginTimeout(err)"
  package: fence
  test: TestSuccessorWaitsForAReplayerThatFailsAtFirst
- rule: a Begin waits for settlement until its deadline
  file: fence/begin.go
  from: 'c.settleOthers(ctx, q,'
  to: 'c.settleOthers(context.WithoutCancel(ctx), q,'
  package: fence
  test: TestBeginWaitsForSettlementNoLongerThanItsDeadline
- rule: Abandon makes the writer a settler at once
  file: fence/abandon.go
  from: "\tnext()\n\ts.run("
  to: "\tnext()\n\ttime.Sleep(as[at[0]].Remaining())\n\ts.run("
  package: fence
  test: TestAbandonDoesNotWaitForTheArrivalBound
- rule: abandoned commits are settled in order
  file: fence/abandon.go
  from: 'case <-before:'
  to: "case <-before:\n\t\t\tdefault:"
  package: fence
  test: TestAbandonedCommitsAreSettledInOrder
- rule: a claim without an answer may stand
  file: fence/settle.go
  from: '&leaseclient.Claimed{}, true'
  to: '&leaseclient.Claimed{}, false'
  package: fence
  test: TestSettlerReleasesClaimAndBacksOffAfterLostReply
- rule: a settler that fails pauses before it asks again
  file: fence/settle.go
  from: 'start), settleRetryMax)'
  to: 'start), 0)'
  package: fence
  test: TestSettlerReleasesClaimAndBacksOffAfterLostReply
- rule: a writer has the store accept anew what the log has lost
  file: fence/abandon.go
  from: '_, err = c.beginWithRetry(ctx, q, req)'
  to: 'err = &leaseclient.Error{Code: leaseclient.CodeLost, Err: ctx.Err()}'
  package: fence
  test: TestCommitThatTheLogHasForgotten
- rule: an entry leaves the log only with an outcome
  file: fence/settle.go
  from: "case leaseclient.OutcomeUnknown:\n\t\t\treturn outcomes[:i], errors.Join(err, errors.New(\"replayer could not determine whether a write was applied\"))"
  to: "case leaseclient.OutcomeUnknown:\n\t\t\toutcomes[i] = leaseclient.OutcomeRefused"
  package: fence
  test: TestInvalidReplayerOutcomesAreNotTrusted
- rule: a creation in doubt is noted before it is repeated
  file: couch/docwrite/settle.go
  from: "_, err := e.Memos.KeepMemo(ctx, doubtScope(x.Database), hashOf(x.ID), x.entry.ID, deletionBlockTTL)\n\t\treturn \"\", err"
  to: 'defer e.Memos.KeepMemo(ctx, doubtScope(x.Database), hashOf(x.ID), x.entry.ID, deletionBlockTTL)'
  package: couch/docwrite
  test: TestCreationInDoubtIsRecordedBeforeReplay
- rule: a verdict is kept before its worker hears it
  file: couch/docwrite/finish.go
  from: 'w.SaveResult(ctx, x, r)'
  to: 'go w.SaveResult(ctx, x, r)'
  package: couch/docwrite
  test: TestResultIsSavedBeforeTheWorkerGetsIt
- rule: a creation is asked about with the login of its worker
  file: couch/docwrite/coalesce.go
  from: 'first.StampPath, first.Login)'
  to: 'first.StampPath, nil)'
  package: couch/docwrite
  test: TestWriteOfALoginThatCouchDBRefusesIsNotAccepted
- rule: a shared question is asked with the login of its worker
  file: couch/docwrite/coalesce.go
  from: 'ids, first.Login)'
  to: 'ids, nil)'
  package: couch/docwrite
  test: TestWinnerQueriesAreSharedWithinALogin
- rule: a key for which two requests compete belongs to neither before the log has decided
  file: couch/docwrite/idempotencykey.go
  from: 'w.replaceIdempotencyMemo(ctx, x, first, unboundMemo)'
  to: 'w.replaceIdempotencyMemo(ctx, x, first, x.idempotency.text)'
  package: couch/docwrite
  test: TestCommitLogDecidesBetweenRequestsWithOneIdempotencyKey
- rule: the accepted request binds an unbound key
  file: couch/docwrite/write.go
  from: 'w.bindAccepted(ctx, x)'
  to: ''
  package: couch
  test: TestIdempotencyKeyIsReusableAfterGateRefusal
- rule: a bulk waits for a lease only without the leases behind it
  file: couch/bulkleases.go
  from: 't.release(fence.LingerNone)'
  to: '_ = t'
  package: couch
  test: TestBulkHoldsOnlyEarlierLeasesWhileWaitingForAKey
- rule: accepted rows do not wait for a blocked lock
  file: couch/bulksend.go
  from: 'Accepted.Remaining() / 2'
  to: 'Accepted.Remaining() * 2'
  package: couch
  test: TestBulkSendsItsAcceptedRowsWhileAnotherLockIsBlocked
