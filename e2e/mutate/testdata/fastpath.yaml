- rule: the fast path hands over a job's lease that has survived a restart
  file: leaseclient/valkeystore/scripts/fast/steps/lease.lua
  from: " and floor < counter"
  to: ""
  package: e2e/sim
  test: TestTokensAfterStoreRollback
- rule: the usual calls of a job are not handed over
  file: leaseclient/valkeystore/scripts/fast/steps/server.lua
  from: "42, 81"
  to: "41, 80"
  package: leaseclient/valkeystore
  test: TestUsualCallsOfAJobTakeTheFastPath
- rule: the fast path reclaims as the general script does
  file: leaseclient/valkeystore/scripts/fast/acquire.lua
  from: "oldest and oldest_token > top"
  to: "false"
  package: leaseclient/valkeystore
  test: TestUsualCallsOfAJobTakeTheFastPath
- rule: the fast path hands an expired lease over
  file: leaseclient/valkeystore/scripts/fast/steps/lease.lua
  from: "NOW < expires"
  to: "NOW <= expires"
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/first_commit.*
- rule: the fast path hands a corrupt counter over
  file: leaseclient/valkeystore/scripts/fast/steps/fence.lua
  from: " and call('PEXPIRETIME', key) == -1"
  to: ""
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/ending_alone
- rule: the fast path ends no entry of an earlier lease
  file: leaseclient/valkeystore/scripts/fast/begin.lua
  from: " and ended_token == token"
  to: ""
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/commit_with_an_ending
- rule: the fast path hands a lease over that differs from its receipt
  file: leaseclient/valkeystore/scripts/fast/steps/lease.lua
  from: " == lease_receipt and"
  to: " and"
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/first_commit.*
- rule: the fast path grants no local lease on a counter that is not verified
  file: leaseclient/valkeystore/scripts/fast/acquire.lua
  from: "proved == history or not counter"
  to: "counter or not counter"
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/grant_of_a_local_lease
- rule: the fast path hands over a new lock that the registry knows
  file: leaseclient/valkeystore/scripts/fast/acquire.lua
  from: " and registered == '0'"
  to: ""
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/first_grant_of_a_local_lease
- rule: the fast path hands over the release of a local lease of an earlier history
  file: leaseclient/valkeystore/scripts/fast/release.lua
  from: " and since == history"
  to: ""
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/release_of_a_local_lease
- rule: the fast path grants no local lease on a lock that has lost its counter
  file: leaseclient/valkeystore/scripts/fast/acquire.lua
  from: "assert(not call('ZADD', idle, 'XX', 'INCR', '0', DIGEST))"
  to: ""
  package: leaseclient/valkeystore
  test: TestFastPathDoesWhatTheGeneralScriptDoes/first_grant_of_a_local_lease
