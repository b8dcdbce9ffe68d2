- rule: the release of a lease of the API shortens its evidence
  file: leaseclient/valkeystore/scripts/release.lua
  from: "if m.tokens and not brief then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestReleasedAPILeaseIsReadFromItsShortRecord
- rule: formats that earlier releases share keep the whole evidence of the API
  file: leaseclient/valkeystore/scripts/release.lua
  from: "if m.tokens and not brief then"
  to: "if not brief then"
  package: leaseclient/valkeystore
  test: TestReleasedAPILeaseHasAFullRecordBeforeFormat3
- rule: shortened evidence stays for as long as the first results
  file: leaseclient/valkeystore/scripts/lib/history.lua
  from: "math.max(redis.call('PEXPIRETIME', key), NOW + retention)"
  to: "NOW + 60000"
  package: leaseclient/valkeystore
  test: TestReleasedAPILeaseIsReadFromItsShortRecord
