- rule: an interrupted attempt holds back the later jobs of its key
  file: fence/jobs/stale.go
  from: ' || j.blockingLeftover() != nil'
  to: ''
  package: fence/jobs
  test: TestInterruptedAttemptHoldsBackLaterJobsOfItsKey
- rule: a requeue that overtakes the library's report doesn't unblock the key
  file: fence/jobs/job.go
  from: "j.checkLeaseLoss()\n\tj.recordLeftover()"
  to: 'j.checkLeaseLoss()'
  package: fence/jobs
  test: TestInterruptedAttemptHoldsBackLaterJobsOfItsKey
- rule: a worker that sends lease IDs isn't held back after an interruption
  file: fence/jobs/leftovers.go
  from: ' && t.leaseIDUsage == omitsLeaseID'
  to: ''
  package: fence/jobs
  test: TestAttemptThatLeavesNoThreadHoldsBackNoJob
- rule: a job that omitted its lease ID isn't retried if every retry would be refused
  file: fence/jobs/leaseid.go
  from: 'case j.sendsLeaseID() || j.sentLeaseID'
  to: 'case j.sentLeaseID'
  package: fence/jobs
  test: TestJobThatOmitsItsLeaseIDIsRetriedOnce
- rule: a held-back key doesn't stall its queue
  file: fence/jobs/leftovers.go
  from: 'return o == l }'
  to: 'return o == nil }'
  package: fence/jobs
  test: TestLeftoverHoldsBackJobs
