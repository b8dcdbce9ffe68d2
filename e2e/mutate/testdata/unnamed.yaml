- rule: a rule that demands names refuses the work that outlives a stopped run
  file: fence/unnamed.go
  from: 'if !d.LacksName(named) {'
  to: 'if true {'
  package: e2e
  test: TestWorkThatOutlivesAStoppedRunWritesUnlessNamesAreDemanded
- rule: a document of the job in hand needs its name
  file: fence/policy/resolve.go
  from: 'NameDemandedBy: demandedBy,'
  to: ''
  package: e2e
  test: TestEachKindOfDocumentWriteNeedsItsName
- rule: each row of a bulk needs its name
  file: fence/policy/resolve.go
  from: 'd.NameDemandedBy = demandedBy'
  to: ''
  package: e2e
  test: TestEachRowOfABulkFollowsItsOwnRuleAboutNames
- rule: a routing key in CC can demand a name
  file: fence/policy/unnamed.go
  from: 'range m.MoreKeys {'
  to: 'range m.MoreKeys[:0] {'
  package: e2e
  test: TestMessageNeedsItsNameWhateverItLooksLike
- rule: a message without a name closes no channel under jobs
  file: rabbit/unnamed.go
  from: 'if !adm.lacksName() || !isPlain(ch) {'
  to: 'if true {'
  package: e2e
  test: TestMessageWithoutANameClosesNoChannelUnderJobs
- rule: a worker without jobs hears of a message without a name
  file: rabbit/unnamed.go
  from: '; !mayHaveJobs {'
  to: '; !mayHaveJobs && false {'
  package: e2e
  test: TestMessageWithoutANameClosesTheChannelOfAWorkerWithoutJobs
- rule: a message without a name fails its transaction
  file: rabbit/tx.go
  from: 'p != nil && p.refusal != nil {'
  to: 'p != nil && false {'
  package: e2e
  test: TestMessageWithoutANameFailsItsTransactionAndRepeatsNoJob
- rule: a refused copy without a name repeats no job
  file: rabbit/jobmessages.go
  from: ' && !behindAck || adm.lacksName() {'
  to: ' && !behindAck {'
  package: e2e
  test: TestRefusedCopyWithoutANameRepeatsNoJob
- rule: a retry in a transaction is fenced where names are demanded
  file: rabbit/jobmessages.go
  from: 'transacted && !r.demandsName(p),'
  to: 'transacted,'
  package: e2e
  test: TestRetryInATransactionNeedsACurrentLeaseWhereNamesAreDemanded
- rule: a borrowed lease counts as a name
  file: fence/policy/unnamed.go
  from: 'named == "" && !d.Borrows()'
  to: 'named == ""'
  package: e2e
  test: TestBorrowedLeaseCountsAsAName
- rule: observe mode refuses no message for lack of a name
  file: rabbit/resolver.go
  from: 'd.NameDemandedBy = "" //'
  to: '//'
  package: e2e
  test: TestStatusCountsTheFencedWritesThatNameNoLease
- rule: a message that looks like a retry needs its name
  file: rabbit/jobmessages.go
  from: 'if r.leavesToRules(p, fate) {'
  to: 'if false {'
  package: e2e
  test: TestMessageNeedsItsNameWhateverItLooksLike
- rule: a lost run's copy that borrows a lease does not double its job
  file: rabbit/unnamed.go
  from: '!d.Borrows() || fate != runs.Withheld'
  to: '!d.Borrows() || true'
  package: e2e
  test: TestLostRunsCopyThatBorrowsALeaseIsWithheld
- rule: a named reply that is too large for the commit log passes
  file: rabbit/jobmessages.go
  from: '> r.opts.MaxEffect:'
  to: '> r.opts.MaxEffect && !r.demandsName(p):'
  package: e2e
  test: TestNamedReplyAboveTheSizeOfAFencedMessageRepeatsNoJob
