- rule: a transaction requeues the staying jobs
  file: rabbit/dispatch/staying.go
  from: "wire.BasicNack, true, ch.s.endStays"
  to: "wire.BasicNack, false, ch.s.endStays"
  package: e2e/queuesim
  test: TestKnownTroublesLoseNoJob/transaction
- rule: a hung worker is restarted under yield_after
  file: fence/jobs/overrun.go
  from: " || j.t.draining()"
  to: ""
  package: e2e/queuesim
  test: TestSupervisorRestartsAHungWorker/yield_after
- rule: a stalled job asks again soon after an outage
  file: rabbit/dispatch/handout.go
  from: "max(retryPause, e.RetryAfter)"
  to: "25*time.Second + max(retryPause, e.RetryAfter)"
  package: e2e/queuesim
  test: TestKnownTroublesLoseNoJob/outage
- rule: the requeues for a busy target end
  file: rabbit/dispatch/returns.go
  from: "l.conflict, l.lookAhead, l.stay = n,"
  to: "l.conflict, l.lookAhead, l.stay = 1<<30,"
  package: e2e/queuesim
  test: TestKnownTroublesLoseNoJob/conflict
- rule: the look-ahead doubles until it finds a free target
  file: rabbit/dispatch/lookahead.go
  from: "case now.Sub(r.short) >= reachPause:"
  to: "case false:"
  package: e2e/queuesim
  test: TestKnownTroublesLoseNoJob/backlog
- rule: a requeued job gets its place back
  file: rabbit/dispatch/order.go
  from: "if since.Before(a.delivered) {"
  to: "if false {"
  package: e2e/queuesim
  test: TestKnownTroublesLoseNoJob/requeue
- rule: a poller waits for a job at risk
  file: rabbit/dispatch/staying.go
  from: "if !slices.ContainsFunc(from.held.all, awaitable) {"
  to: "if true || !slices.ContainsFunc(from.held.all, awaitable) {"
  package: e2e/queuesim
  test: TestKnownTroublesLoseNoJob/poller
- rule: a requeue leaves a note
  file: fence/jobs/turn.go
  from: "if j.Digest != \"\" && !j.placeUnknown() {"
  to: "if false {"
  package: e2e/queuesim
  test: TestKnownHabitsNeedNoExcuse/batches_on_one_channel
- rule: the waiting jobs of a deleted queue raise an alert
  file: rabbit/dispatch/consumercancel.go
  from: 'if a.from == from {'
  to: 'if a.from == from && len(c.Jobs) == 0 {'
  package: e2e
  test: TestAlertNamesTheWaitingJobsOfADeletedQueue
