- rule: a token belongs to one lease
  file: fence/registry/registry.go
  from: ' || token == known.Token && leaseID != known.LeaseID'
  to: ''
  package: fence/registry
  test: TestEntryIsOnlyEverRaised
- rule: an entry is never lowered
  file: fence/registry/registry.go
  from: 'token < known.Token || '
  to: ''
  package: fence/registry
  test: TestEntryIsOnlyEverRaised
- rule: a revoked token is refused
  file: fence/registry/registry.go
  from: 'token <= known.RevokedThrough'
  to: 'token < known.RevokedThrough'
  package: fence/registry
  test: TestRevokedTokensAreRefusedFromThenOn
- rule: 202 is not success
  file: fence/registry/transport.go
  from: 'res.StatusCode == http.StatusAccepted'
  to: 'false'
  package: fence/registry
  test: TestWriteOnTooFewNodesIsNoSuccess
- rule: an entry is written although it has the same values
  file: fence/registry/registry.go
  from: 'written != "" && d != nil && d.Rev == written &&'
  to: 'd != nil && d.Token == next.Token && d.Revoked == next.RevokedThrough &&'
  package: fence/registry
  test: TestWriteOnTooFewNodesIsNoSuccess
- rule: a shared write judges each entry by itself
  file: fence/registry/put.go
  from: "res.Error == nil {\n\t\t\tw.rev = res.Rev"
  to: "true {\n\t\t\tw.rev = res.Rev + \"0\""
  package: fence/registry
  test: TestSharedWriteJudgesEachEntryByItself
- rule: an entry that is read from a cluster is written again
  file: fence/registry/registry.go
  from: "if !several {\n\t\t_, known"
  to: "if _ = several; true {\n\t\t_, known"
  package: fence/registry
  test: TestCopyThatHasMissedAWriteProvesNothing
- rule: a page that is read from a cluster is written again
  file: fence/registry/registry.go
  from: 'err = r.confirm(ctx, out, revs)'
  to: '_ = revs'
  package: fence/registry
  test: TestCopyThatHasMissedAWriteProvesNothing
- rule: a missing entry of a cluster needs a probe
  file: fence/registry/registry.go
  from: 'if reached {'
  to: 'if reached || several {'
  package: fence/registry
  test: TestAbsenceIsWrittenInAClusterAndHidesNothing
- rule: an entry of a cluster is read again behind its write
  file: fence/registry/registry.go
  from: "if !several {\n\t\t\t\treturn nil"
  to: "if true {\n\t\t\t\treturn nil"
  package: fence/registry
  test: TestWriteInAClusterIsReadAgain
- rule: conflicting revisions are read as the highest
  file: fence/registry/entry.go
  from: 'case b.Token > a.Token:'
  to: 'case false:'
  package: fence/registry
  test: TestConflictingRevisionsAreReadAsTheHighestOfEach
- rule: a token of two leases belongs to neither
  file: fence/registry/entry.go
  from: 'out.LeaseID = nobody'
  to: ''
  package: fence/registry
  test: TestConflictingRevisionsAreReadAsTheHighestOfEach
- rule: a slow registration leaves time for the store's answer
  file: leaseclient/valkeystore/call.go
  from: "max(left, c.patience)"
  to: "left"
  package: fence
  test: TestFirstWriteIsAcceptedWhenItsRegistrationUsesUpTheBound
