- rule: jobs run again if a stall has ended a connection without confirms
  file: rabbit/loop.go
  from: "l.rerunAffected(reason)"
  to: ""
  package: rabbit
  test: TestJobsRunAgainIfAStallMayHaveLostTheirMessages
- rule: acknowledgements wait after a stall
  file: rabbit/stall.go
  from: "closeShows = time.Second"
  to: "closeShows = 0"
  package: rabbit
  test: TestAcknowledgementsWaitOnceAfterAStall
- rule: a job that starts before its worker hears of the close runs again
  file: rabbit/stall.go
  from: "l.lostInStall = true"
  to: ""
  package: rabbit
  test: TestJobsThatStartBeforeTheWorkerHearsOfAStallsCloseRunAgain
- rule: jobs run again if the sidecar's own cut may have lost a message
  file: rabbit/stall.go
  from: "l.rerunWorkersJobs(jobs.MessagesUndecided)"
  to: ""
  package: rabbit
  test: TestWithoutAStallOnlyACutThatMayLoseAMessageRepeatsJobs
