- rule: A job is given up only above its limit.
  file: fence/jobs/maxrequeues.go
  from: 'j.requeues().Count > j.Decision.MaxRequeues'
  to: 'j.requeues().Count >= j.Decision.MaxRequeues'
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: The count travels with the note of a requeue.
  file: fence/jobs/maxrequeues.go
  from: 'marker.Requeues = j.requeues()'
  to: 'marker.Requeues.Fingerprint = j.Fingerprint'
  package: fence/jobs
  test: TestCountSurvivesTheSidecarsOwnRequeue
- rule: The count of another message with the same digest does not apply.
  file: fence/jobs/maxrequeues.go
  from: ' || j.marker.Requeues.Fingerprint != j.Fingerprint'
  to: ''
  package: fence/jobs
  test: TestJobAboveMaxRequeuesIsRejected
- rule: A job keeps its lease while its requeue is pending.
  file: fence/jobs/waitreport.go
  from: 'if w.delayedMarkers > 0 {'
  to: 'if w.delayedMarkers < 0 {'
  package: fence/jobs
  test: TestPendingRequeueKeepsItsLeaseOnlyUnderALimit
- rule: A requeue before a cancel is not counted.
  file: rabbit/deliveries.go
  from: 'dispatch.Of(ch).ReportCancel(cmd.frame)'
  to: '_ = cmd.frame'
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: A requeue after a cancel is not counted.
  file: rabbit/dispatch/workerrequeues.go
  from: ' && !d.from.cancelled {'
  to: ' {'
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: A requeue before the end of its channel is not counted.
  file: rabbit/dispatch/workerrequeues.go
  from: 'ch.s.rules.Requeues.RecordChannelClose(ch.Number)'
  to: '_ = ch.Number'
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: A requeue before a disconnect is not counted, although a deferred job keeps the channel open at the broker.
  file: rabbit/loop.go
  from: 'l.reportCloses()'
  to: '_ = l.reportCloses'
  package: e2e/queuesim
  test: TestRequeueBeforeExitIsNotCountedAlongsideDeferredRequeue
- rule: A frame that requeues several jobs is not counted.
  file: rabbit/dispatch/unacked.go
  from: 'alone := len(taken) == 1'
  to: 'alone := len(taken) >= 1'
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: A requeue at a passive sidecar is not counted.
  file: fence/jobs/requeues.go
  from: ' t.opts.Pool.Passive(),'
  to: ''
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: A requeue after a wait for the lease store is not counted.
  file: fence/jobs/outage/health.go
  from: 'r.End(Down)'
  to: 'r.End(Healthy)'
  package: e2e/queuesim
  test: TestOnlyAlwaysFailingJobsReachMaxRequeues
- rule: A run that the sidecar repeats is not counted.
  file: fence/jobs/requeues.go
  from: 'case pending != nil && end == requeuedByWorker:'
  to: 'case pending != nil:'
  package: fence/jobs
  test: TestCountingOfARequeue
- rule: A run whose lease turns out lost is not counted.
  file: fence/jobs/requeues.go
  from: ', pending.delayed.leaseEnded():'
  to: ':'
  package: fence/jobs
  test: TestCountingOfARequeue
- rule: A requeue during the sidecar's shutdown is not counted.
  file: fence/jobs/requeues.go
  from: 't.shuttingDown = true'
  to: 't.shuttingDown = false'
  package: fence/jobs
  test: TestCountingOfARequeue
- rule: A requeue after a stall of the sidecar is not counted.
  file: fence/jobs/table.go
  from: 't.waits.Health.Record(outage.Down)'
  to: 't.waits.Health.Record(outage.Healthy)'
  package: fence/jobs
  test: TestCountingOfARequeue
- rule: A requeue after a write that has failed at CouchDB is not counted.
  file: fence/jobs/attribution.go
  from: 't.recordServerFault(w.Fault)'
  to: 't.recordServerFault(Refused)'
  package: fence/jobs
  test: TestCountingOfARequeue
- rule: A read that CouchDB does not answer excuses a requeue.
  file: couch/outage.go
  from: 'case a.status == 0, a.status =='
  to: 'case a.status =='
  package: couch
  test: TestReadReportsCouchDBOutageToJobs
- rule: A requeue while RabbitMQ is unreachable is not counted.
  file: rabbit/handshake.go
  from: 'c.opts.Jobs.RecordOutage()'
  to: '_ = c.opts.Jobs'
  package: e2e
  test: TestHealthyJobIsNotDeadLettered
- rule: A requeue after a slow confirm is not counted.
  file: rabbit/slowbroker.go
  from: 'l.opts.Jobs.RecordOutage()'
  to: '_ = l.opts.Jobs'
  package: e2e
  test: TestHealthyJobIsNotDeadLettered
- rule: A job that succeeds does not keep failing.
  file: fence/jobs/alerts/failing.go
  from: 'delete(b.failing.streaks, key)'
  to: '_ = key'
  package: fence/jobs
  test: TestTenRequeuesInARowRaiseAnAlert
