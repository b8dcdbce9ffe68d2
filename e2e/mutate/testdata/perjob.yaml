- rule: a job keeps its lease while a commit is open
  file: leaseclient/valkeystore/scripts/release.lua
  from: "if if_idle ~= '' and"
  to: "if false and"
  package: leaseclient/valkeystore
  test: TestPerJobReleaseNeedsAllOutcomesAndLeavesCounterAndHistory
- rule: an ending that comes along needs its receipt
  file: leaseclient/valkeystore/scripts/lib/batch.lua
  from: "given ~= e.meta"
  to: "false"
  package: leaseclient/valkeystore
  test: TestPerJobReleaseNeedsAllOutcomesAndLeavesCounterAndHistory
- rule: no ending comes along under a settler's claim
  file: leaseclient/valkeystore/scripts/lib/batch.lua
  from: "claim.stands > 0"
  to: "false"
  package: leaseclient/valkeystore
  test: TestPerJobReleaseNeedsAllOutcomesAndLeavesCounterAndHistory
- rule: a repeatable renewal keeps its evidence
  file: leaseclient/valkeystore/scripts/release.lua
  from: "'rnw:' .. lease_id) == 0"
  to: "'rnw:' .. lease_id) >= 0"
  package: leaseclient/valkeystore
  test: TestPerJobReleaseKeepsResultsOfRepeatableRequests
- rule: a grant tells of what is left
  file: leaseclient/valkeystore/scripts/acquire.lua
  from: "entries == 0 and"
  to: "true and"
  package: leaseclient/valkeystore
  test: TestAcquireSaysWhetherCommitsAreLeft
- rule: the history of jobs witnesses the counter
  file: leaseclient/valkeystore/scripts/lib/history.lua
  from: "brief, corruption = last_ended('brief', fence)"
  to: "brief = last_ended('brief', fence)"
  package: leaseclient/valkeystore
  test: TestPerJobHistoryThatContradictsTheCounterStopsGrants
- rule: a registration with the grant counts only when it succeeds
  file: leaseclient/valkeystore/registration.go
  from: "return unavailable(op, fmt.Errorf(\"register the lease: %w\", err))\n\t}\n\tif r.survivedRestart"
  to: "_ = err\n\t}\n\tif r.survivedRestart"
  package: leaseclient/valkeystore
  test: TestPerJobLeaseCommitsOnlyWhenItIsRegistered
- rule: the ending of a refused write is not held back
  file: fence/lockoutcomes.go
  from: "v.Outcome != leaseclient.OutcomeConfirmed"
  to: "v.Outcome == leaseclient.OutcomeUnknown"
  package: fence
  test: TestOutcomeBatchPiggybacksOnNextCallOfJob
- rule: the history answers only for the very lease id
  file: leaseclient/valkeystore/scripts/inspect.lua
  from: 'entry.lease_id == id and '
  to: ''
  package: leaseclient/valkeystore
  test: TestLeaseIsFoundByItsIDWhileTheHistoryHasIt
