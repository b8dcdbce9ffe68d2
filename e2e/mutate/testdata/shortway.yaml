- rule: the short way hands over a job's lease that has survived a restart
  file: leaseclient/valkeystore/scripts/short/steps/lease.lua
  from: " and floor < counter"
  to: ""
  package: e2e/sim
  test: TestTokensOfAStoreThatGoesBack
- rule: the usual calls of a job are not handed over
  file: leaseclient/valkeystore/scripts/short/steps/server.lua
  from: "42, 81"
  to: "41, 80"
  package: leaseclient/valkeystore
  test: TestUsualCallsOfAJobTakeTheShortWay
- rule: the short way reclaims as the general script does
  file: leaseclient/valkeystore/scripts/short/acquire.lua
  from: "oldest and oldest_token > top"
  to: "false"
  package: leaseclient/valkeystore
  test: TestUsualCallsOfAJobTakeTheShortWay
- rule: the short way hands an expired lease over
  file: leaseclient/valkeystore/scripts/short/steps/lease.lua
  from: "NOW < expires"
  to: "NOW <= expires"
  package: leaseclient/valkeystore
  test: TestShortWayDoesWhatTheGeneralScriptDoes/first_commit.*
- rule: the short way hands a corrupt counter over
  file: leaseclient/valkeystore/scripts/short/steps/fence.lua
  from: " and call('PEXPIRETIME', key) == -1"
  to: ""
  package: leaseclient/valkeystore
  test: TestShortWayDoesWhatTheGeneralScriptDoes/ending_alone
- rule: the short way ends no entry of an earlier lease
  file: leaseclient/valkeystore/scripts/short/begin.lua
  from: " and ended_token == token"
  to: ""
  package: leaseclient/valkeystore
  test: TestShortWayDoesWhatTheGeneralScriptDoes/commit_with_an_ending
- rule: the short way hands a lease over that differs from its receipt
  file: leaseclient/valkeystore/scripts/short/steps/lease.lua
  from: " == lease_receipt and"
  to: " and"
  package: leaseclient/valkeystore
  test: TestShortWayDoesWhatTheGeneralScriptDoes/first_commit.*
