- rule: a transaction requeues the deferred jobs
  file: rabbit/dispatch/deferred.go
  from: 'wire.BasicNack, true, ch.s.takeDeferred'
  to: 'wire.BasicNack, false, ch.s.takeDeferred'
  package: e2e/queuesim
  test: TestKnownFaultsLoseNoJob/transaction
- rule: a hung worker is restarted under yield_after
  file: fence/jobs/timeout.go
  from: " || j.t.draining()"
  to: ""
  package: e2e/queuesim
  test: TestSupervisorRestartsAHungWorker/yield_after
- rule: a stalled job asks again soon after an outage
  file: rabbit/dispatch/handout.go
  from: "max(retryPause, e.RetryAfter)"
  to: "25*time.Second + max(retryPause, e.RetryAfter)"
  package: e2e/queuesim
  test: TestKnownFaultsLoseNoJob/outage
- rule: the requeues for a busy target end
  file: rabbit/dispatch/requeuelimits.go
  from: 'l.conflict, l.lookAhead, l.deferRequeue = n,'
  to: 'l.conflict, l.lookAhead, l.deferRequeue = 1<<30,'
  package: e2e/queuesim
  test: TestKnownFaultsLoseNoJob/conflict
- rule: the look-ahead doubles until it finds a free target
  file: rabbit/dispatch/lookahead.go
  from: 'case now.Sub(r.tooShallowSince) >= lookAheadGrowInterval:'
  to: "case false:"
  package: e2e/queuesim
  test: TestKnownFaultsLoseNoJob/backlog
- rule: a requeued job gets its place back
  file: rabbit/dispatch/order.go
  from: "if since.Before(a.delivered) {"
  to: "if false {"
  package: e2e/queuesim
  test: TestKnownFaultsLoseNoJob/requeue
- rule: a poller waits for a job at risk
  file: rabbit/dispatch/deferred.go
  from: "|| !slices.ContainsFunc(from.held.all, awaitable) {"
  to: "|| true || !slices.ContainsFunc(from.held.all, awaitable) {"
  package: e2e/queuesim
  test: TestKnownFaultsLoseNoJob/poller
- rule: a requeue leaves a note
  file: fence/jobs/waitreport.go
  from: 'if j.Digest != "" && !j.positionUnknown() {'
  to: "if false {"
  package: e2e/queuesim
  test: TestKnownWorkerBehaviorsNeedNoExemption/batches_on_one_channel
- rule: the waiting jobs of a deleted queue raise an alert
  file: rabbit/dispatch/consumercancel.go
  from: 'if a.from == from {'
  to: 'if a.from == from && len(c.Jobs) == 0 {'
  package: e2e
  test: TestAlertNamesTheWaitingJobsOfADeletedQueue
