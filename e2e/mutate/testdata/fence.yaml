- rule: the time to send counts from the request
  file: fence/begin.go
  from: begun.Sent+bound
  to: c.opts.Clock.Boot()+bound
  package: fence
  test: TestBeginCountsTheTimeToSendFromItsRequest
- rule: a settler sends nothing after its claim
  file: fence/settle.go
  from: claimed.Until-settleMargin
  to: claimed.Until+settleMargin
  package: fence
  test: TestReplayerStopsAMarginBeforeTheEndOfItsClaim
- rule: a settler sends nothing before not_after
  file: leaseclient/valkeystore/scripts/claim.lua
  from: "(mode ~= 'own' and e.not_after > NOW)"
  to: "false"
  package: leaseclient/valkeystore
  test: TestClaimEndsBeforeAnEntryThatItsWriterMaySend
- rule: a worker reads everything that earlier leases had accepted
  file: fence/leases/keeper.go
  from: m.settleBefore(l.keeper)
  to: "true"
  package: e2e/sim
  test: TestSimulation
- rule: an effector waits for its server no longer than its claim
  file: fence/settle.go
  from: "claim.until-claim.clock.Boot()"
  to: "claim.until+claim.clock.Boot()"
  package: fence
  test: TestReplayerStopsAMarginBeforeTheEndOfItsClaim
- rule: a short arrival bound gives up a tenth
  file: fence/begin.go
  from: "bound/10"
  to: "bound*10"
  package: fence
  test: TestBeginAndEnd
- rule: a Begin without an answer is not repeated after its deadline
  file: fence/begin.go
  from: 'again = !replyLost &&'
  to: 'again = !replyLost ||'
  package: fence
  test: TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure
- rule: a cancellation is repeated at the end of the arrival bound
  file: fence/coordinator.go
  from: "c.opts.Bound-c.opts.Clock.Boot()"
  to: "c.opts.Bound+c.opts.Clock.Boot()"
  package: fence
  test: TestCancelledCommitStaysCancelled
- rule: a cancellation with a receipt is not repeated
  file: fence/coordinator.go
  from: "OutcomeCancelled &&"
  to: "OutcomeCancelled ||"
  package: fence
  test: TestOutcomeCarriesItsAttemptID
- rule: a forgotten commit is given up only when its lease is over
  file: fence/abandon.go
  from: 'CodeLost && !isPermanent(err)'
  to: 'CodeLost && isPermanent(err)'
  package: fence
  test: TestCommitThatTheLogHasForgotten
- rule: a store that has forgotten lets no token write twice
  file: leaseclient/valkeystore/options.go
  from: "if o.Clock == nil {"
  to: "if o.Registry, o.TrustHistory = nil, true; o.Clock == nil {"
  package: e2e/sim
  test: TestSimulation
