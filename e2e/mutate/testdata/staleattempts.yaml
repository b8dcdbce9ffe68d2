- rule: an old job never writes under a later lease of its target
  file: fence/jobs/stale.go
  from: 'return l.key == j.key || j.t'
  to: 'return l.key != j.key && j.t'
  package: fence/jobs
  test: TestStaleAttemptBlocksLeasesUntilItEnds
- rule: a stale attempt blocks all targets where writes take the lease in hand
  file: fence/jobs/stale.go
  from: ' || t.opts.Policy().NeedsSingleKeyAtWorker()'
  to: ''
  package: fence/jobs
  test: TestStaleAttemptBlocksLeasesUntilItEnds
- rule: a job is saved before the worker gets it
  file: fence/jobs/await.go
  from: "err := t.file.save(); err != nil"
  to: "err := t.file.save(); false"
  package: fence/jobs
  test: TestJobIsNotDeliveredUnsaved
- rule: a stale attempt is over when the worker acknowledges it
  file: fence/jobs/job.go
  from: "if j.state == over || j.ack == ackAbandoned {\n\t\treturn\n\t}\n\tj.checkLeaseLoss()"
  to: "if j.state >= stale {\n\t\treturn\n\t}\n\tj.checkLeaseLoss()"
  package: fence/jobs
  test: TestStaleAttemptOnAnOpenChannel
- rule: a stale attempt is over when the worker says so
  file: fence/jobs/worker.go
  from: 't.endStaleAttempt(j, "the worker reported that the attempt stopped")'
  to: ''
  package: fence/jobs
  test: TestStaleAttemptBlocksLeasesUntilItEnds
- rule: a stale attempt is over when the worker is a new one
  file: fence/jobs/worker.go
  from: 't.endStaleAttempt(j, "the worker was restarted")'
  to: '_ = j'
  package: fence/jobs
  test: TestStaleAttemptBlocksLeasesUntilItEnds
- rule: a job ends with its channel where the policy says so
  file: fence/jobs/job.go
  from: 'j.Decision.StaleAttempt == policy.EndsWithChannel'
  to: 'false && j.Decision.StaleAttempt == policy.EndsWithChannel'
  package: fence/jobs
  test: TestStaleAttemptThatNeedsNoWait
- rule: a stale attempt is over after the longest time of a job
  file: fence/jobs/table.go
  from: 'case j.ack == ackAbandoned:'
  to: 'case false:'
  package: fence/jobs
  test: TestStaleAttemptBlocksLeasesUntilItEnds
- rule: a stale attempt on an open channel outlasts that time
  file: fence/jobs/table.go
  from: 'case j.ack == ackAbandoned:'
  to: 'case true:'
  package: fence/jobs
  test: TestStaleAttemptOnAnOpenChannel
- rule: no job is handed out before a restart of the worker
  file: fence/jobs/stale.go
  from: 'blocked || t.draining()'
  to: 'blocked'
  package: fence/jobs
  test: TestStaleAttemptIsRetriedWhileNobodyElseHadTheKey
- rule: an old run writes under no lease after that of the retry
  file: fence/jobs/stale.go
  from: '&& j.closedGracefully &&'
  to: "&&"
  package: fence/jobs
  test: TestStaleAttemptIsRetriedWhileNobodyElseHadTheKey
- rule: a stale attempt blocks other targets once a write names none
  file: fence/jobs/stale.go
  from: ' || t.sawKeylessWrite'
  to: ''
  package: fence/jobs
  test: TestStaleAttemptBlocksOtherKeysAfterAKeylessWrite
- rule: a worker that names its lease waits for nothing
  file: fence/jobs/leaseid.go
  from: ' || seenToSendID'
  to: ' || seenToSendID && false'
  package: fence/jobs
  test: TestStaleAttemptThatNeedsNoWait
- rule: the lifetime of a lease has room for the jobs before it
  file: fence/jobs/await.go
  from: 'time.Duration(slots) *'
  to: "time.Duration(2) *"
  package: fence/jobs
  test: TestJobTimeout
- rule: a worker that hangs loses all jobs within twice the time
  file: fence/jobs/stale.go
  from: 'return l.ack != ackAbandoned'
  to: 'return false'
  package: fence/jobs
  test: TestJobTimeout
- rule: jobs of one target get their leases oldest first
  file: fence/jobs/lists.go
  from: "b.Since), byArrival(a, b))"
  to: "b.Since), byArrival(b, a))"
  package: fence/jobs
  test: TestJobsOfOneKeyComeOldestFirst
- rule: a sidecar leaves a target free once a second
  file: fence/jobs/key.go
  from: 'now + maxStreak'
  to: 'now + 100*maxStreak'
  package: fence/leases
  test: TestPoolAloneAtAKeyPausesOnceASecond
- rule: a forgotten lease ends the row of a stale attempt
  file: fence/jobs/leasehistory.go
  from: "if l.state.leased() &&"
  to: "predecessor := predecessor\nif ref.Token <= l.ref.Token+1 {\npredecessor = l.history.lastLease\n}\nif l.state.leased() &&"
  package: fence/jobs
  test: TestStaleAttemptIsNotRetriedBehindAReplicaThatGotAForgottenToken
- rule: the row of a stale attempt grows with each own lease
  file: fence/leases/keeper.go
  from: 'a.Lease.Ref(), a.Predecessor, u'
  to: 'a.Lease.Ref(), "", u'
  package: fence/leases
  test: TestStaleAttemptIsRetriedUnderConsecutiveOwnLeases
- rule: no lease is acquired for a job that a lost one bars
  file: fence/jobs/leasehistory.go
  from: 's.takenOver || latest != "" &&'
  to: 's.takenOver || latest == "" &&'
  package: fence/leases
  test: TestStaleAttemptBehindAnotherReplicaAcquiresNothing
- rule: a predecessor has the token before
  file: leaseclient/valkeystore/scripts/lib/history.lua
  from: 'ended.fencing_token == r.fencing_token - 1'
  to: 'ended.fencing_token < r.fencing_token'
  package: leaseclient/valkeystore
  test: TestGrantNamesItsPredecessor
- rule: a stale attempt is not repeated while the question about its target fails
  file: fence/jobs/leasehistory.go
  from: "\t\tif err != nil {\n\t\t\treturn j.recordAcquireError(err)\n\t\t}\n"
  to: ""
  package: fence/jobs
  test: TestNoLocalRetryWhileLeaseHistoryIsUnknown
- rule: a worker that names its lease only sometimes is not trusted
  file: fence/jobs/writes.go
  from: 'j.t.leaseIDUsage = omitsLeaseID'
  to: '_ = omitsLeaseID'
  package: fence/jobs
  test: TestWorkerThatSendsItsLeaseIDOnlySometimesIsNotTrusted
- rule: a job is saved when its row of leases grows
  file: fence/jobs/leasehistory.go
  from: "s.lastLease = leaseID\n\t\treturn true"
  to: "s.lastLease = leaseID"
  package: fence/jobs
  test: TestNextProcessKnowsEveryChangeOfAStaleAttempt
- rule: a job is saved when its channel ends
  file: fence/jobs/job.go
  from: "\tt.file.changed(j)\n"
  to: ""
  package: fence/jobs
  test: TestNextProcessKnowsEveryChangeOfAStaleAttempt
- rule: the acknowledgement of a stale attempt stays behind the messages of its connection
  file: rabbit/decide.go
  from: 'if endsStaleAttempt || '
  to: 'if false && endsStaleAttempt || '
  package: e2e
  test: TestAckOfAStaleAttemptIsOrderedAfterItsMessages/acquire:_on_write,_its_channel
- rule: and behind those of the worker's other connections
  file: rabbit/dispatch/unacked.go
  from: 'return ch.HasStaleAttempts() || '
  to: 'return '
  package: rabbit/dispatch
  test: TestEveryReplyMayEndAStaleAttempt
- rule: a job that is lost while it waits for another key writes nothing
  file: fence/pool.go
  from: 'if err = CheckAttempt(l, leaseID); err != nil {'
  to: "if false {"
  package: fence/jobs
  test: TestWriteWithLeaseIDForAnotherKeyNeedsAHealthyJob
- rule: one named write does not count as naming for a Celery task
  file: fence/jobs/leaseid.go
  from: " && !j.Celery"
  to: ""
  package: fence/jobs
  test: TestWriteWithLeaseIDDoesNotUnblockCeleryTasks
- rule: a forgotten name loses no result in silence
  file: fence/jobs/leaseid.go
  from: '|| !j.expectsLeaseID'
  to: "|| true"
  package: fence/jobs
  test: TestRefusedWriteEndsInARetryARetryOrOneAlert
- rule: an alert names a hung worker that names its leases
  file: fence/jobs/leaseid.go
  from: "return later && "
  to: "return false && later && "
  package: fence/jobs
  test: TestAlertNamesAHungWorkerThatSendsItsLeaseIDs
- rule: a stale attempt commits no transaction for another key
  file: rabbit/tx.go
  from: 'p != nil && l.hasStaleLeaseID'
  to: 'p == nil && false && l.hasStaleLeaseID'
  package: e2e
  test: TestOpenTransactionLetsNoStaleAttemptWrite
- rule: a stale attempt cannot name a lease that another write keeps
  file: fence/leases/table.go
  from: 'l.usage.stale && !l.lost()'
  to: "false"
  package: e2e
  test: TestOpenTransactionLetsNoStaleAttemptWrite
- rule: the state file keeps the digest of a job
  file: fence/jobs/statefile.go
  from: "Digest: j.Digest,"
  to: ""
  package: fence/jobs
  test: TestOnlyItsOwnMessageRetriesAJobOfTheStateFile
- rule: a retry waits for a promised stop
  file: fence/jobs/stopdeadline.go
  from: "return couldUseLease && l.isStopping()"
  to: "return couldUseLease && l.isStopping() && false"
  package: fence/jobs
  test: TestRetryWaitsForAPromisedStop
- rule: the time limit does not end a stale attempt that is stopping
  file: fence/jobs/table.go
  from: 'case j.ack == ackAbandoned && j.isStopping():'
  to: ""
  package: fence/jobs
  test: TestRetryWaitsForAPromisedStop
- rule: a worker that is stopping a stale attempt in time is not restarted
  file: fence/jobs/worker.go
  from: 'l.ack == ackAbandoned && !l.isStopping()'
  to: 'l.ack == ackAbandoned'
  package: fence/jobs
  test: TestLaterJobRestartsNoWorkerThatIsStoppingInTime
