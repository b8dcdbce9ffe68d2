- rule: a Begin without an answer is withdrawn
  file: fence/begin.go
  from: 'c.withdraw(q, req, limit)'
  to: ''
  package: fence
  test: TestUnknownBeginIsWithdrawnBeforeAnythingElse
- rule: a Begin without an answer is repeated
  file: fence/begin.go
  from: 'again = replyLost && c.opts.Clock.Boot() < limit'
  to: 'again = false'
  package: fence
  test: TestLostBeginReplyIsResolvedByCommitIDs
- rule: a withdrawal waits for the deadline of its Begin
  file: fence/begin.go
  from: 'left > 0 && !retry'
  to: 'left < 0 && !retry'
  package: fence
  test: TestWithdrawalOfACancelledBeginWaitsAndHoldsLaterCommits
- rule: new commits wait for a withdrawal
  file: fence/begin.go
  from: 'q.hold(req.Commits[0].Kind)'
  to: 'q.hold("")'
  package: fence
  test: TestWithdrawalOfACancelledBeginWaitsAndHoldsLaterCommits
- rule: new commits wait for an abandoned commit
  file: fence/abandon.go
  from: 'q.hold(as[at[0]].Commit.Kind)'
  to: 'q.hold("")'
  package: fence
  test: TestAbandonSettlesAtOnceAndHoldsLaterCommits
- rule: a repeated Begin gives no receipt
  file: fence/begin.go
  from: 'begun.Commits[i].Receipt = ""'
  to: '_ = i'
  package: fence
  test: TestCancelledCommitStaysCancelled
- rule: a repeated Begin is told the outcome
  file: fence/begin.go
  from: ', b.Prior)'
  to: ', "")'
  package: fence
  test: TestCommitRepeatedAfterARestartGetsItsSettledOutcome
- rule: an ending is repeated while a settler may send the effect
  file: fence/outcomequeue.go
  from: 'settling.IDs'
  to: 'nil'
  package: fence
  test: TestOutcomeThatMustWaitIsNotForgotten
- rule: a writer ends no commit while a settler may send it
  file: leaseclient/valkeystore/scripts/end.lua
  from: 'claim.stands > 0 and not claim.own'
  to: 'false'
  package: fence
  test: TestLateEndDoesNotLetASuccessorOvertakeASettler
- rule: a Begin that is refused has ended nothing
  file: fence/begin.go
  from: 'err == nil && begun.Ended'
  to: 'err != nil || begun.Ended'
  package: fence
  test: TestOutcomePiggybackedOnRefusedBeginIsResent
- rule: the Begins of a lock keep their order
  file: fence/groupcommit.go
  from: 'q.pending = append(q.pending, b)'
  to: 'q.pending = slices.Insert(q.pending, min(1, len(q.pending)), b)'
  package: fence
  test: TestBeginsThatWaitShareOneCall
- rule: a forgotten ending is repeated without sending
  file: fence/settle.go
  from: 'known[rest[0].ID]; ended'
  to: 'known[rest[0].ID]; !ended && o != ""'
  package: fence
  test: TestOutcomeThatTheLogHasForgotten
- rule: a forgotten write whose lease is over is reported
  file: fence/abandon.go
  from: 'c.opts.Events.Forgotten(a.Commit, a.ref)'
  to: '_ = a'
  package: fence
  test: TestCommitThatTheLogHasForgotten
- rule: an ending without an answer is repeated
  file: fence/outcomequeue.go
  from: 'q.retryLater(l)'
  to: 'q.dequeue(l.key, len(batch), nil, false)'
  package: fence
  test: TestSettlementSurvivesTheFailureOfEveryCall
- rule: the store keeps the outcome of a commit that can be asked for
  file: fence/coordinator.go
  from: 'a.Commit.Once && '
  to: ''
  package: fence
  test: TestBeginAndEnd
- rule: Begins that wait together share a request
  file: fence/groupcommit.go
  from: 'head.alone || len(q.pending) == 1'
  to: 'true'
  package: fence
  test: TestBeginsThatWaitShareOneCall
- rule: a tried document is not cancelled by its writer
  file: leaseclient/valkeystore/scripts/end.lua
  from: " and was_tried(e)"
  to: " and false"
  package: fence
  test: TestDocumentThatASettlerHasTriedIsSettledUnlessItHasArrived
- rule: a tried document is confirmed by its writer
  file: leaseclient/valkeystore/scripts/end.lua
  from: "outcome ~= 'confirmed' and "
  to: ""
  package: leaseclient/valkeystore
  test: TestTriedDocumentEndsOnlyAsConfirmed
- rule: a tried document is not ended by its receipt
  file: leaseclient/valkeystore/scripts/lib/log.lua
  from: "head.seq <= last_tried()"
  to: "false"
  package: fence
  test: TestDocumentThatASettlerHasTriedIsSettledUnlessItHasArrived
- rule: a tried document is not ended along with another call
  file: leaseclient/valkeystore/scripts/lib/batch.lua
  from: " or was_tried(e)"
  to: ""
  package: leaseclient/valkeystore
  test: TestOutcomeOfATriedDocumentDoesNotPiggybackOnARelease
- rule: a tried document is settled by its own process, too
  file: fence/settle.go
  from: "e.Seq <= claimed.Tried"
  to: "e.Seq < claimed.Tried"
  package: fence
  test: TestDocumentThatASettlerHasTriedIsSettledUnlessItHasArrived
- rule: a tried document is settled by the writer that cannot withdraw it
  file: fence/begin.go
  from: "_ = c.SettleBefore(ctx, req.Ref)"
  to: ""
  package: fence
  test: TestWriterSettlesATriedDocumentThatItCannotWithdraw
- rule: a tried document of the same lease comes before new commits
  file: leaseclient/valkeystore/scripts/claim.lua
  from: "math.max(tried, others_left"
  to: "math.max(0, others_left"
  package: fence
  test: TestWriterSettlesATriedDocumentThatItCannotWithdraw
