- rule: the time to send counts from the request
  file: fence/begin.go
  from: begun.Sent+bound
  to: c.opts.Clock.Boot()+bound
  package: e2e/sim
  test: TestSimulation
- rule: a settler sends nothing after its claim
  file: fence/settle.go
  from: claimed.Until-settleMargin
  to: claimed.Until+settleMargin
  package: e2e/sim
  test: TestSimulation
- rule: a settler sends nothing before not_after
  file: leaseclient/valkeystore/scripts/claim.lua
  from: "(mode ~= 'own' and e.not_after > NOW)"
  to: "false"
  package: leaseclient/valkeystore
  test: TestClaimEndsBeforeAnEntryThatItsWriterMaySend
- rule: a worker reads everything that earlier leases had accepted
  file: proxy/leases/keep.go
  from: m.settleBefore(l.keeper)
  to: ""
  package: e2e/sim
  test: TestSimulation
