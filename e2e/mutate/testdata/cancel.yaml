- rule: A first run is cancelled only by its token or its id.
  file: proxy/cancel/selectjob.go
  from: 'b.Repeats || b.Token == o.Token'
  to: 'true'
  package: e2e/queuesim
  test: TestOperatorWhoComesTooLateCancelsNothing
- rule: A further run is cancelled whatever its token is.
  file: proxy/cancel/selectjob.go
  from: 'b.Repeats || b.Token == o.Token'
  to: 'b.Token == o.Token'
  package: proxy/cancel
  test: TestOptionsSelectOnlyJobThatOperatorSaw
- rule: A job does not poll for a request before its first run.
  file: fence/jobs/cancel.go
  from: 'j.state < atWorker && j.ranBefore())'
  to: 'j.state < atWorker)'
  package: fence/jobs
  test: TestRequestMissesAFirstAttemptThatTheOperatorHasNotSeen
- rule: A first run takes only the request that names its lease.
  file: fence/jobs/cancel.go
  from: 'lostLeaseID == r.LeaseID ||'
  to: 'r != nil ||'
  package: fence/jobs
  test: TestRequestMissesAFirstAttemptThatTheOperatorHasNotSeen
- rule: The command stops no first run that it finds while it waits.
  file: proxy/cancel/run.go
  from: ' && b.Repeats && '
  to: ' && '
  package: proxy/cancel
  test: TestUnreportedAttempt
- rule: A request ends with its command.
  file: proxy/cancel/run.go
  from: 'a.report(a.withdraw(ctx), err)'
  to: 'a.report(cancellation.Withdrawn, err)'
  package: e2e/queuesim
  test: TestOperatorWhoComesTooLateCancelsNothing
- rule: No sidecar can take a withdrawn request.
  file: fence/jobs/cancellation/cancellation.go
  from: 'r.swapState(ctx, string(Open), string(Withdrawn))'
  to: 'r.swapState(ctx, string(Open), string(Open))'
  package: proxy/cancel
  test: TestRequestEndsWithItsCommand
- rule: A request outlasts a killed command by five seconds.
  file: fence/jobs/cancellation/cancellation.go
  from: 'return r.storeWithTTL(ctx, Lifetime)'
  to: 'return r.storeWithTTL(ctx, StateLifetime)'
  package: fence/jobs/cancellation
  test: TestRequestOutlastsItsLastRenewalByFiveSeconds
- rule: A requeued job gives its request back.
  file: fence/jobs/waitreport.go
  from: 'j.reopenCancelRequest()'
  to: '_ = j.cancelRequest'
  package: fence/jobs
  test: TestJobThatIsNotRejectedReleasesItsCancelRequest
- rule: One request rejects one message.
  file: fence/jobs/cancel.go
  from: 'case earlier != cancellation.Open:'
  to: 'case earlier == cancellation.Withdrawn:'
  package: fence/jobs
  test: TestJobWaitsWhileAnotherDeliveryHasItsRequest
- rule: An equal message is no retry of a cancelled job.
  file: fence/jobs/cancel.go
  from: 'if l.state == stale && (l.Digest == "" || l.Digest == j.Digest) {'
  to: 'if l.state == stale && l.Digest == "" {'
  package: fence/jobs
  test: TestEqualMessageIsNoRetryOfACancelledJob
- rule: The state file knows that a cancelled run has no retry.
  file: fence/jobs/cancel.go
  from: 'l.localRetry = retried //'
  to: '_ = l.localRetry //'
  package: fence/jobs
  test: TestEqualMessageIsNoRetryOfACancelledJob
- rule: The answer of a cancelled run does not reach the broker.
  file: rabbit/dispatch/canceljob.go
  from: 'd.takenBack = true'
  to: 'd.takenBack = false'
  package: rabbit/dispatch
  test: TestCancelledJobAtTheWorkerIsRejectedWithAProbe
- rule: A cancellation makes no pause for its key.
  file: fence/acquire/acquire.go
  from: '&& e.Incident == CancelIncident:'
  to: '&& e.Incident == "none":'
  package: e2e/queuesim
  test: TestOperatorCancelsAStuckJob
- rule: Only the reply behind a rejection is its proof.
  file: rabbit/dispatch/canceljob.go
  from: 'ch.held.pendingRejects[i].replies = len(c.pendingQos)'
  to: 'ch.held.pendingRejects[i].replies = min(1, len(c.pendingQos))'
  package: rabbit/dispatch
  test: TestOnlyTheReplyAfterARejectionConfirmsIt
- rule: A request is complete only with its proof.
  file: fence/jobs/cancel.go
  from: 'j.recordCancellation(claim.Request)'
  to: 'j.recordCancellation(claim.Request); t.retryInBackground(claim.Complete)'
  package: fence/jobs
  test: TestCancelledAttemptIsRejectedInPlaceOfItsRequeue
- rule: The command succeeds only with the proof.
  file: proxy/cancel/report.go
  from: 'case state == cancellation.Rejected:'
  to: 'case state == cancellation.Rejected || state == cancellation.Taken:'
  package: proxy/cancel
  test: TestCommandSucceedsOnlyAfterConfirmedRejection
- rule: A cancellation needs the capability of a force-release.
  file: proxy/cancel/prepare.go
  from: 'case !p.operator.HasCapability(apikey.ForceRelease):'
  to: 'case false:'
  package: proxy/cancel
  test: TestCancellationNeedsThePermissionOfAForceRelease
- rule: A cancellation needs the scope of its key.
  file: proxy/cancel/prepare.go
  from: 'if p.operator.Covers(l.Identity) {'
  to: 'if found {'
  package: proxy/cancel
  test: TestCancellationNeedsThePermissionOfAForceRelease
- rule: No request is placed without its audit event.
  file: proxy/cancel/run.go
  from: 'if err := a.auditRequest(ctx); err != nil {'
  to: 'if err := a.auditRequest(ctx); false {'
  package: proxy/cancel
  test: TestAuditNamesTheOperatorAndTheReason
- rule: A redelivery does not make a job that is held back poll more often.
  file: fence/jobs/waitreport.go
  from: 'j.reopenCancelRequest()'
  to: 'j.reopenCancelRequest(); j.t.cancelPolls.forget(j.messageKey())'
  package: fence/jobs
  test: TestPollCostsLittleWhereNobodyCancels
- rule: A job that has given its request back polls at once.
  file: fence/jobs/cancel.go
  from: 'j.t.cancelPolls.forget(j.messageKey())'
  to: '_ = j.messageKey()'
  package: fence/jobs
  test: TestJobThatIsNotRejectedReleasesItsCancelRequest
- rule: One job's poll does not delay that of another job of its target.
  file: fence/jobs/cancel.go
  from: 't.cancelPolls.mayPoll(j.messageKey(), now)'
  to: 'now >= t.cancelPolls.nextSweep'
  package: fence/jobs
  test: TestCancelledJobHasNoRetry
- rule: A job that is held back polls each second, also if nothing else wakes it.
  file: fence/jobs/checkschedule.go
  from: 'if j.isCancelPollDue(now) {'
  to: 'if false {'
  package: fence/jobs
  test: TestCancelledJobHasNoRetry
- rule: A deferred job that is held back does not poll.
  file: fence/jobs/cancel.go
  from: ' && !j.hasMovedOn("") && '
  to: ' && '
  package: fence/jobs
  test: TestJobThatIsNotRejectedReleasesItsCancelRequest
- rule: Only the operator asks for a restart.
  file: fence/jobs/restart.go
  from: 'if !r.RestartWorker {'
  to: 'if false {'
  package: fence/jobs
  test: TestWorkerIsRestartedOnlyIfTheOperatorAsks
- rule: A worker gets no job while its restart is planned.
  file: fence/jobs/stale.go
  from: ' || slices.ContainsFunc(t.restartCauses, (*job).awaitsRestart)'
  to: ''
  package: fence/jobs
  test: TestRequestedRestartComesAfterTenSeconds
- rule: Only a complete report shows that a run is over.
  file: proxy/cancel/watch.go
  from: '!slices.Contains(answer.Complete, r.Who) &&'
  to: 'false &&'
  package: proxy/cancel
  test: TestWatchSaysOnlyWhatTheReportsShow
