- rule: the guard refuses a write without a stamp
  file: couch/guard.js
  from: 'guard.adopt && old === undefined'
  to: 'old === undefined'
  package: couch
  test: TestGuardRefusesWritesThatBypassTheSidecar
- rule: the guard refuses the stamp of the previous write
  file: couch/guard.js
  from: 'old.commit_id === mine.commit_id'
  to: 'false'
  package: couch
  test: TestGuardRefusesWritesThatBypassTheSidecar
- rule: the guard refuses a lower token
  file: couch/guard.js
  from: 'mine.fencing_token < old.fencing_token'
  to: 'false'
  package: couch
  test: TestGuardRefusesWritesThatBypassTheSidecar
- rule: the guard refuses another lease of the same token
  file: couch/guard.js
  from: 'mine.lease_id !== old.lease_id'
  to: 'false'
  package: couch
  test: TestGuardRefusesWritesThatBypassTheSidecar
- rule: the guard refuses another lock
  file: couch/guard.js
  from: 'if (guard.shared)'
  to: 'if (true)'
  package: couch
  test: TestGuardRefusesWritesThatBypassTheSidecar
- rule: adoption ends with the first stamped write
  file: couch/guard.js
  from: 'guard.adopt && old === undefined'
  to: 'guard.adopt'
  package: couch
  test: TestGuardAdoptsDocumentsThatHaveNoStamp
- rule: a shared document goes from one lock to another
  file: couch/guard.js
  from: 'if (guard.shared)'
  to: 'if (false)'
  package: couch
  test: TestGuardOfSharedDocumentsAndLateWrites
- rule: the guard refuses a late write
  file: couch/guard.js
  from: 'Date.now() > end + guard.skew_ms'
  to: 'false'
  package: couch
  test: TestGuardOfSharedDocumentsAndLateWrites
- rule: no policy lets a worker write the guard
  file: couch/documentid.go
  from: 'case id == GuardDocument:'
  to: 'case false:'
  package: couch
  test: TestNoPolicyLetsAWorkerWriteTheGuardOrTheSidecarsDatabases
- rule: the flag adopt reaches the guard
  file: cmd/fencerider/internal/cli/guard.go
  from: '&o.Adopt'
  to: 'new(bool)'
  package: cmd/fencerider/internal/cli
  test: TestGuardCommand
- rule: the flag shared reaches the guard
  file: cmd/fencerider/internal/cli/guard.go
  from: '&o.Shared'
  to: 'new(bool)'
  package: cmd/fencerider/internal/cli
  test: TestGuardCommand
- rule: the flag late reaches the guard
  file: cmd/fencerider/internal/cli/guard.go
  from: '&o.Late'
  to: 'new(bool)'
  package: cmd/fencerider/internal/cli
  test: TestGuardCommand
- rule: the flag skew reaches the guard
  file: cmd/fencerider/internal/cli/guard.go
  from: 'o.SkewMS = skew.Milliseconds()'
  to: 'o.SkewMS = 2000'
  package: cmd/fencerider/internal/cli
  test: TestGuardCommand
- rule: the flag member reaches the guard
  file: cmd/fencerider/internal/cli/guard.go
  from: '&field,'
  to: 'new(string),'
  package: cmd/fencerider/internal/cli
  test: TestGuardCommand
