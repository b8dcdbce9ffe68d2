- rule: the record of a job's lease stays for as long as its first result
  file: leaseclient/valkeystore/scripts/lib/grant.lua
  from: "math.max(leaves_at, NOW + retention)"
  to: "leaves_at"
  package: leaseclient/valkeystore
  test: TestPerJobLeaseNeedsNoSeparateRecordUntilItEnds
- rule: evidence that is written at the end stays for as long as the first result
  file: leaseclient/valkeystore/scripts/lib/history.lua
  from: "if first then keep"
  to: "if false then keep"
  package: leaseclient/valkeystore
  test: TestPerJobLeaseNeedsNoSeparateRecordUntilItEnds
- rule: a remembered renewal has evidence
  file: leaseclient/valkeystore/scripts/renew.lua
  from: "then write_evidence(lease) end"
  to: "then end"
  package: leaseclient/valkeystore
  test: TestRenewalOfAJobsLeaseCanBeRepeated
- rule: formats that earlier releases share have no short evidence
  file: leaseclient/valkeystore/scripts/release.lua
  from: " and without_evidence and m.tokens"
  to: " and without_evidence"
  package: leaseclient/valkeystore
  test: TestOnlyFormat3HasShortLeaseRecords
- rule: short evidence is compared with its lock
  file: leaseclient/valkeystore/scripts/lib/history.lua
  from: "r.lock_key = lock_key"
  to: ""
  package: leaseclient/valkeystore
  test: TestCorruptShortLeaseRecordIsRefused
