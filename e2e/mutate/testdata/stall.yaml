- rule: jobs run again if a stall has ended a connection without confirms
  file: rabbit/loop.go
  from: 'l.retryAffectedJobs(reason)'
  to: ""
  package: rabbit
  test: TestJobsRunAgainIfAStallMayHaveLostTheirMessages
- rule: acknowledgements wait after a stall
  file: rabbit/stall.go
  from: 'ackDelayAfterStall = time.Second'
  to: 'ackDelayAfterStall = 0'
  package: rabbit
  test: TestAcknowledgementsWaitOnceAfterAStall
- rule: a job that starts before its worker hears of the close runs again
  file: rabbit/stall.go
  from: "l.lostInStall = true"
  to: ""
  package: rabbit
  test: TestJobsStartedBeforeTheWorkerSeesTheCloseAfterAStallAreRetried
- rule: jobs run again if the sidecar's own cut may have lost a message
  file: rabbit/stall.go
  from: 'l.retryWorkerJobs(jobs.MessagesUndecided)'
  to: ""
  package: rabbit
  test: TestWithoutAStallOnlyAResetThatMayLoseAMessageRetriesJobs
