- rule: a token belongs to one lease
  file: couch/registry/registry.go
  from: ' || token == known.Token && leaseID != known.LeaseID'
  to: ''
  package: couch/registry
  test: TestEntryIsOnlyEverRaised
- rule: an entry is never lowered
  file: couch/registry/registry.go
  from: 'token < known.Token || '
  to: ''
  package: couch/registry
  test: TestEntryIsOnlyEverRaised
- rule: a revoked token is refused
  file: couch/registry/registry.go
  from: 'token <= known.RevokedThrough'
  to: 'token < known.RevokedThrough'
  package: couch/registry
  test: TestRevokedTokensAreRefusedFromThenOn
- rule: 202 is not success
  file: couch/registry/transport.go
  from: 'res.StatusCode == http.StatusAccepted'
  to: 'false'
  package: couch/registry
  test: TestWriteOnTooFewNodesIsNoSuccess
- rule: an entry is written although it has the same values
  file: couch/registry/record.go
  from: "written != \"\" && stored.Rev == written &&"
  to: "(written != \"\" || stored.Rev != \"\") &&"
  package: couch/registry
  test: TestWriteOnTooFewNodesIsNoSuccess
- rule: an entry that is read from a cluster is written again
  file: couch/registry/registry.go
  from: "if !replicated {\n\t\treturn r.lookup"
  to: "if _ = replicated; true {\n\t\treturn r.lookup"
  package: couch/registry
  test: TestLaggingReplicaIsNotTrusted
- rule: a page that is read from a cluster is written again
  file: couch/registry/registry.go
  from: 'err = r.confirm(ctx, out, revs)'
  to: '_ = revs'
  package: couch/registry
  test: TestLaggingReplicaIsNotTrusted
- rule: a missing entry of a cluster needs a probe
  file: couch/registry/record.go
  from: 'if reached {'
  to: 'if reached || replicated {'
  package: couch/registry
  test: TestMissingEntryInAClusterIsVerifiedByAProbeWrite
- rule: an entry of a cluster is read again behind its write
  file: couch/registry/record.go
  from: "if !replicated {\n\t\t\t\treturn nil"
  to: "if replicated || true {\n\t\t\t\treturn nil"
  package: couch/registry
  test: TestWriteInAClusterIsReadAgain
- rule: conflicting revisions are read as the highest
  file: couch/registry/entry.go
  from: 'case b.Token > a.Token:'
  to: 'case false:'
  package: couch/registry
  test: TestConflictingRevisionsAreReadAsTheHighestOfEach
- rule: a token of two leases belongs to neither
  file: couch/registry/entry.go
  from: 'out.LeaseID = ambiguous'
  to: ''
  package: couch/registry
  test: TestConflictingRevisionsAreReadAsTheHighestOfEach
- rule: a slow registration leaves time for the store's answer
  file: leaseclient/valkeystore/call.go
  from: 'max(left, c.minTimeout)'
  to: "left"
  package: fence
  test: TestFirstWriteIsAcceptedWhenItsRegistrationUsesUpTheBound
- rule: a lookup joins no read that was sent before its call
  file: couch/registry/shared.go
  from: 'if s.gathering == read {'
  to: 'if s.gathering == read && len(read.ids) == 1 {'
  package: couch/registry
  test: TestLookupSeesAnEntryThatWasWrittenDuringAnEarlierRead
