- rule: a lease of another owner names no process
  file: proxy/why/lock.go
  from: 'if in.isOwn(l.PrincipalID) {'
  to: 'if true {'
  package: proxy/why
  test: TestExplainFindsLocksOfKeyWithinOwnerAndScope
- rule: a lock outside the scope is not shown
  file: proxy/why/search.go
  from: ' && in.inScope(id)'
  to: ''
  package: proxy/why
  test: TestExplainFindsLocksOfKeyWithinOwnerAndScope
- rule: a wait ends with its grant
  file: proxy/roster/waits.go
  from: 'delete(w.refused, key)'
  to: ''
  package: proxy/roster
  test: TestWaitsLastFromTheFirstConflictToTheGrantOrTheLastAttempt
- rule: an earlier job of the same queue is not taken for a caller
  file: proxy/why/caller.go
  from: ' && i.Queue != j.Queue'
  to: ''
  package: proxy/why
  test: TestCallIsBlockedOnlyIfCallerHoldsKey
