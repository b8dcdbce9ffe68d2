- rule: one shared value is no evidence of a target
  file: fence/traffic/targets.go
  from: 'if best.sharedValues < 2 {'
  to: 'if best.sharedValues < 1 {'
  package: fence/observe
  test: TestOneTargetIsNoEvidenceAndTwoAreAGuess
- rule: the id of an envelope is no target
  file: fence/traffic/targets.go
  from: '!recurs && e.namesJob(source, t)'
  to: 'recurs && e.namesJob(source, t)'
  package: fence/observe
  test: TestNoPolicyIsSuggestedForUnreadableTargets
- rule: a job that waits for a reply does not share its lease with the service that it calls
  file: fence/traffic/calls.go
  from: 'r.calls.awaited = true'
  to: ''
  package: fence/observe
  test: TestSuggestionFitsTheWorker
- rule: a batch can have several jobs of one target
  file: fence/observe/channel.go
  from: 'Alone: !c.jobs[from].accompanied'
  to: 'Alone: true'
  package: fence/observe
  test: TestSuggestionFitsTheWorker
- rule: a rule that refuses a sampled write is not suggested
  file: fence/traffic/trial.go
  from: 't.refusing[d.Rule] = true'
  to: ''
  package: fence/traffic
  test: TestTrialSwitchesOffARuleThatRefusesSamples
