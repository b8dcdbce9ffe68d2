- rule: the sweeper finishes a lock that nobody acquires
  file: fence/sweeper.go
  from: 's.sweepLock(ctx, key)'
  to: '_ = key'
  package: fence
  test: TestSweeperAloneFinishesALockThatNobodyAcquires
- rule: a restarted writer finishes the earlier commits of its lease first
  file: leaseclient/valkeystore/scripts/lib/log.lua
  from: "if writer == '' or"
  to: 'if true or'
  package: fence
  test: TestResumedLeaseFinishesItsOwnCommitsFirst
- rule: a worker is told of a resumed lease after its earlier commits
  file: fence/takeover.go
  from: 'Writer: c.name, '
  to: ''
  package: fence
  test: TestResumedLeaseFinishesItsOwnCommitsFirst
- rule: a lock names what it waits for
  file: fence/settle.go
  from: 's.recordBlocked(blockReasonOf(claimed.Entries[0].Kind, failure))'
  to: ''
  package: fence
  test: TestBlockedLockNamesWhatItWaitsFor
- rule: a duplicate carries the same commit id
  file: fence/stamp.go
  from: 'CommitID: e.ID,'
  to: 'CommitID: e.ID + e.Attempt + "2",'
  package: rabbit/settle
  test: TestReplayerQuarantinesUndeliverableMessages
- rule: a worker is told of its lease although settlement takes too long
  file: fence/leases/keeper.go
  from: 'm.ctx, m.opts.SettleTimeout)'
  to: 'm.ctx, 2*m.opts.SettleTimeout)'
  package: fence/leases
  test: TestKeepAnnouncesALeaseAfterSettlementOrAtItsBound
- rule: a worker is told of its lease after settlement
  file: fence/leases/keeper.go
  from: 'if !a.Settled {'
  to: 'if u != nil && !a.Settled {'
  package: fence/leases
  test: TestKeepAnnouncesALeaseAfterSettlementOrAtItsBound
- rule: a job gets its lease after settlement
  file: fence/leases/keeper.go
  from: 'if !a.Settled {'
  to: 'if u == nil && !a.Settled {'
  package: fence/leases
  test: TestPoolGivesALeaseAfterSettlement
- rule: an acknowledgement waits for the messages on other connections
  file: rabbit/jobresults.go
  from: 'if first >= 0 {'
  to: 'if false {'
  package: rabbit
  test: TestAcknowledgementDoesNotOvertakeAResultOnAnotherConnection
- rule: a job whose results are not decided goes back
  file: rabbit/jobresults.go
  from: "commands[i].undecided = true"
  to: "_ = i"
  package: rabbit
  test: TestAcknowledgementDoesNotOvertakeAResultOnAnotherConnection
- rule: a signal lets the worker finish within its grace
  file: cmd/fencerider/internal/child/child.go
  from: 'stop("signal", s.(syscall.Signal))'
  to: 'stop("signal", syscall.SIGKILL)'
  package: cmd/fencerider/internal/child
  test: TestSignalLetsTheWorkerFinish
- rule: a signal spares the pool of a worker behind a script
  file: cmd/fencerider/internal/child/signals.go
  from: ' || !parent.shell && (!parent.ignores(s) || m.forked)'
  to: ''
  package: cmd/fencerider/internal/child
  test: TestSignalReachesTheWorkerBehindAWrapperAndSparesItsPool
- rule: a signal does not reach the whole group of the worker
  file: cmd/fencerider/internal/child/child.go
  from: 'p.forward(s)'
  to: 'p.signal(s)'
  package: cmd/fencerider/internal/child
  test: TestSignalLetsTheWorkerFinish
- rule: any text can be a target
  file: fence/policy/template.go
  from: 'anyText = true'
  to: 'anyText = false'
  package: fence/policy
  test: TestIdentityOfArraysAlternativesAndAnyText
- rule: two texts are two targets
  file: leaseclient/anytext.go
  from: 'Sum256([]byte(text))'
  to: 'Sum256([]byte(readablePrefix(text)))'
  package: leaseclient
  test: TestComponentOfIsValidAndWithoutCollisions
- rule: a message goes to quarantine after three nacks
  file: rabbit/settle/publisher.go
  from: 'n == maxNacks'
  to: 'n > maxNacks'
  package: rabbit/settle
  test: TestNackedMessageIsQuarantined
- rule: a message that no queue takes goes to quarantine
  file: rabbit/settle/publisher.go
  from: 'msg.Immediate = true, false'
  to: 'msg.Immediate = false, false'
  package: rabbit/settle
  test: TestReplayerQuarantinesUndeliverableMessages
- rule: a message whose exchange is gone goes to quarantine
  file: rabbit/settle/publisher.go
  from: 'p.quarantine(causeOfClose(f))'
  to: 'leaseclient.OutcomeRefused'
  package: rabbit/settle
  test: TestReplayerQuarantinesUndeliverableMessages
- rule: a document whose database is gone goes to quarantine
  file: couch/docwrite/settle.go
  from: 'x.quarantine("its database does not exist")'
  to: 'leaseclient.OutcomeRefused'
  package: couch
  test: TestSettle
- rule: a writer sends no document after not_after
  file: couch/docwrite/deadlinebody.go
  from: 'slices.ContainsFunc(b.Accepted,'
  to: 'slices.ContainsFunc(b.Accepted[:0],'
  package: couch
  test: TestLateWriteIsNotSent
- rule: after a 202 the highest token stays
  file: couch/docwrite/conflicts.go
  from: 's.Token > o.Token'
  to: 's.Token < o.Token'
  package: couch
  test: TestConflictsAreResolvedByTokenAndAcceptance
- rule: after a 202 the last accepted write of a token stays
  file: couch/docwrite/conflicts.go
  from: 's.AcceptedAt > o.AcceptedAt'
  to: 's.AcceptedAt < o.AcceptedAt'
  package: couch
  test: TestConflictsAreResolvedByTokenAndAcceptance
- rule: after a 202 the other revisions are deleted
  file: couch/docwrite/conflicts.go
  from: 'd == best || d.Deleted ||'
  to: 'd == best || !d.Deleted ||'
  package: couch
  test: TestConflictsAreResolvedByTokenAndAcceptance
- rule: a worker gets 202 only when its write was kept
  file: couch/docwrite/finish.go
  from: 'case best.WrittenBy(x.Commit.ID):'
  to: 'case best != nil:'
  package: couch
  test: TestWriteWithoutQuorumWinsOrIsRefused
- rule: a nack without confirms is logged
  file: rabbit/ledger.go
  from: '&& e.Tag == 0'
  to: '&& e.Tag != 0'
  package: rabbit
  test: TestRejectedMessageWithoutConfirmsIsLogged
- rule: a repeated message gets the outcome of the first one
  file: rabbit/session/publish.go
  from: 'return Duplicate, nil'
  to: 'return Admitted, nil'
  package: rabbit
  test: TestConversations
- rule: a holder writes soon after its server is back
  file: fence/settle.go
  from: 'start), settleRetryMax)'
  to: 'start), settleRetryMax) + time.Minute'
  package: fence
  test: TestSuccessorWaitsForAReplayerThatFailsAtFirst
- rule: an accepted write always finds room in quarantine
  file: leaseclient/valkeystore/scripts/end.lua
  from: "redis.call('HSET', lock('qtn'), e.id, e.meta)"
  to: "if redis.call('HLEN', lock('qtn')) < 2 then redis.call('HSET', lock('qtn'), e.id, e.meta) end"
  package: fence
  test: TestFullQuarantineRefusesNewCommitsAndDropsNone
- rule: the worker of an adopted lease is told after settlement
  file: fence/leases/keeper.go
  from: 'if !a.Settled {'
  to: 'if t.Origin == Own && !a.Settled {'
  package: fence/leases
  test: TestKeepAnnouncesALeaseAfterSettlementOrAtItsBound
- rule: the log warns when a worker is told before settlement
  file: fence/leases/keeper.go
  from: 'err != nil && k.Loss().Reason == ""'
  to: 'err != nil && k.Loss().Reason != ""'
  package: fence/leases
  test: TestKeepAnnouncesALeaseAfterSettlementOrAtItsBound
- rule: a message with the same key is the same commit
  file: rabbit/resolver.go
  from: 'w.idempotent = f.True()'
  to: ''
  package: rabbit
  test: TestNackedMessageMayBeSentAgain
