- rule: a rule that demands names refuses the work that outlives a stopped run
  file: fence/leaseid.go
  from: 'if !d.LacksRequiredLeaseID(leaseID) {'
  to: 'if true {'
  package: e2e
  test: TestWorkThatOutlivesAStoppedAttemptWritesUnlessLeaseIDIsRequired
- rule: a document of the job at the worker needs its name
  file: fence/policy/resolve.go
  from: 'LeaseIDRequiredBy: demandedBy,'
  to: ''
  package: e2e
  test: TestEachKindOfDocumentWriteRequiresALeaseID
- rule: each row of a bulk needs its name
  file: fence/policy/resolve.go
  from: 'd.LeaseIDRequiredBy = demandedBy'
  to: ''
  package: e2e
  test: TestEachBulkRowFollowsItsOwnLeaseIDRule
- rule: a routing key in CC can demand a name
  file: fence/policy/leaseid.go
  from: 'range m.MoreKeys {'
  to: 'range m.MoreKeys[:0] {'
  package: e2e
  test: TestEveryKindOfMessageRequiresALeaseID
- rule: a message without a name closes no channel under jobs
  file: rabbit/missingleaseid.go
  from: 'if !adm.lacksLeaseID() || !isFireAndForgetChannel(ch) {'
  to: 'if true {'
  package: e2e
  test: TestMessageWithoutLeaseIDClosesNoChannelWithJobs
- rule: a worker without jobs hears of a message without a name
  file: rabbit/missingleaseid.go
  from: '; !mayHaveJobs {'
  to: '; !mayHaveJobs && false {'
  package: e2e
  test: TestMessageWithoutLeaseIDClosesTheChannelOfAWorkerWithoutJobs
- rule: a message without a name fails its transaction
  file: rabbit/tx.go
  from: 'p != nil && p.refusal != nil {'
  to: 'p != nil && false {'
  package: e2e
  test: TestMessageWithoutLeaseIDFailsItsTransactionAndRetriesNoJob
- rule: a refused copy without a name repeats no job
  file: rabbit/jobmessages.go
  from: ' && !behindAck || adm.lacksLeaseID() {'
  to: ' && !behindAck {'
  package: e2e
  test: TestRefusedCopyWithoutLeaseIDRetriesNoJob
- rule: a retry in a transaction is fenced where names are demanded
  file: rabbit/jobmessages.go
  from: 'transacted && !r.requiresLeaseID(p) &&'
  to: 'transacted &&'
  package: e2e
  test: TestRetryInATransactionNeedsACurrentLeaseIfLeaseIDIsRequired
- rule: a borrowed lease counts as a name
  file: fence/policy/leaseid.go
  from: 'leaseID == "" && !d.Borrows()'
  to: 'leaseID == ""'
  package: e2e
  test: TestBorrowedLeaseCountsAsALeaseID
- rule: observe mode refuses no message for lack of a name
  file: rabbit/resolver.go
  from: 'd.LeaseIDRequiredBy = "" //'
  to: '//'
  package: e2e
  test: TestStatusCountsFencedWritesWithoutLeaseID
- rule: a message that looks like a retry needs its name
  file: rabbit/jobmessages.go
  from: 'if r.defersToRules(p, disposition) {'
  to: 'if false {'
  package: e2e
  test: TestEveryKindOfMessageRequiresALeaseID
- rule: a stale attempt's copy that borrows a lease does not double its job
  file: rabbit/missingleaseid.go
  from: '!d.Borrows() || disposition != runs.Discarded'
  to: '!d.Borrows() || true'
  package: e2e
  test: TestStaleAttemptsCopyThatBorrowsALeaseIsDiscarded
- rule: a named reply that is too large for the commit log passes
  file: rabbit/jobmessages.go
  from: '> r.opts.MaxPayload:'
  to: '> r.opts.MaxPayload && !r.requiresLeaseID(p):'
  package: e2e
  test: TestOversizedReplyWithLeaseIDRetriesNoJob
