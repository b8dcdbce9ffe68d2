- rule: the sidecar looks past no job that a quorum queue has counted twice
  file: rabbit/dispatch/lookpast.go
  from: 'case h.oftenRequeued > 0:'
  to: 'case false:'
  package: rabbit
  test: TestCrashesCountAgainstABacklogOnlyTwice
- rule: look_past bounds the followers
  file: rabbit/dispatch/lookpast.go
  from: 'from.lookPast.limit + ch.prefetchRoom(from) - ch.held.followers()'
  to: 'from.lookPast.limit'
  package: rabbit/dispatch
  test: TestBatchesDoubleUpToTheLimit
- rule: a job is requeued for another replica only a few times
  file: rabbit/dispatch/blocked.go
  from: ' || count >= maxPassOns'
  to: ''
  package: rabbit/dispatch
  test: TestJobThatComesBackIsPassedOnAFewMoreTimes
