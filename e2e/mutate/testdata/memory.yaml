- rule: a decided message returns the memory that it has reserved
  file: rabbit/memory.go
  from: 'l.account.Add(-bytes)'
  to: ''
  package: rabbit
  test: TestConfirmedMessageReturnsItsMemory
- rule: a job that leaves its file makes room for another one
  file: rabbit/spill.go
  from: 's.loop.server.spilled.Add(-1)'
  to: ''
  package: rabbit
  test: TestWaitingJobsAreSpilledWithinTheLimitOfFiles
- rule: a closed account returns the bytes of its jobs
  file: fence/budget/budget.go
  from: 'a.budget.jobs -= a.jobs'
  to: ''
  package: fence/budget
  test: TestClosedAccountReturnsItsOwnBytesOnly
- rule: a closed connection returns its memory
  file: rabbit/conn.go
  from: 'defer c.account.Close()'
  to: ''
  package: rabbit
  test: TestMessageWaitsForMemory
- rule: a request returns its memory
  file: couch/budget.go
  from: 'account.Close'
  to: 'func() {}'
  package: couch
  test: TestUnreachableCouchDB
- rule: the late retry of a run without a channel is withheld
  file: rabbit/attempts.go
  from: 'j.end(runs.Abandoned)'
  to: 'j.end(runs.Invalidated)'
  package: rabbit
  test: TestLateRetryMessageOfAnAttemptWithoutAChannelIsDiscarded
