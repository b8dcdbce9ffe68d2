- rule: a reload doesn't change the key of jobs unasked
  file: cmd/fencerider/internal/app/policy.go
  from: "keyChanges != nil && !o.AllowKeyChange"
  to: "false && !o.AllowKeyChange"
  package: e2e
  test: TestReloadRefusesToChangeTheKeyOfJobs
- rule: a reload forgets no jobs
  file: fence/policy/keychanges.go
  from: "kept(moved)"
  to: "_ = moved"
  package: fence/policy
  test: TestKeyChanges
- rule: a policy with pasted characters is refused
  file: fence/policy/parse.go
  from: "pastedCharacters(data); problems != nil"
  to: "pastedCharacters(data); false"
  package: fence/policy
  test: TestPastedCharacterIsRefusedAnywhereButInAComment
