- rule: a batch of the journal that is sent again counts once
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "batch.serial <= tonumber(previous[1] or 0)"
  to: "false"
  package: proxy/journal
  test: TestResentBatchCountsOnce
- rule: the journal keeps a bounded number of rows
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "if over > #old then"
  to: "if false then"
  package: proxy/journal
  test: TestFloodEvictsOnlySameOutcomeAndIsFullyCounted
- rule: the journal keeps no row for over two weeks
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "text(NOW - batch.keep_ms)"
  to: "'0'"
  package: proxy/journal
  test: TestRowsAreDeletedAfterTwoWeeks
- rule: the journal adds no row while memory is short
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "return room >= 0"
  to: "return true"
  package: e2e
  test: TestFloodOfFailuresDoesNotFillASmallValkey
- rule: the journal writes no key into an emptied store
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "if refusal then return refusal end"
  to: ""
  package: e2e
  test: TestJournalWritesNoKeyIntoAnEmptiedValkey
- rule: nobody reads the failed runs of another owner
  file: proxy/why/failures.go
  from: 'e.isOwn(principal) && e.inScope(id)'
  to: "e.inScope(id)"
  package: e2e
  test: TestNobodyReadsTheRowsOfAnotherOwnerOrTenant
- rule: nobody reads the failed runs of another tenant
  file: proxy/why/failures.go
  from: 'e.isOwn(principal) && e.inScope(id)'
  to: 'e.isOwn(principal)'
  package: e2e
  test: TestNobodyReadsTheRowsOfAnotherOwnerOrTenant
- rule: a row that the journal's script fails to write is counted
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "if not (succeeded and added) then"
  to: "if succeeded and not added then"
  package: proxy/journal
  test: TestRowsThatTheScriptFailsToWriteAreCounted
- rule: the journal keeps a bounded number of kinds in an hour
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "redis.call('HLEN', key) >= batch.max_sums or "
  to: ""
  package: proxy/journal
  test: TestKindsOfAnHourAreBounded
- rule: a late error makes no row of its own for a run that has none
  file: leaseclient/valkeystore/scripts/journal.lua
  from: "new.times == 0"
  to: "false"
  package: proxy/journal
  test: TestLateErrorAmendsItsRowAndCountsOnce
- rule: no secret of a known form gets from a worker's error into the journal
  file: proxy/joberror/joberror.go
  from: 'e.Type+": "+redact.Text(line, mayBeTruncated)'
  to: 'e.Type+": "+line+redact.Text("", mayBeTruncated)'
  package: proxy/joberror
  test: TestSecretsOfKnownFormsAreMasked
- rule: a write that names an ended run's lease blames no other job
  file: fence/jobs/attribution.go
  from: 'w.fromEndedAttempt = true'
  to: 'w.fromEndedAttempt = false'
  package: fence/jobs
  test: TestWriteWithAnEndedAttemptsLeaseIDIsAttributedToIt
