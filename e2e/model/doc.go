// Package model verifies the protocol of package fence with the SPIN model checker, which explores
// every interleaving of fence.pml in seven fixed configurations. `make test-gate` runs it, and so
// does `go test -v ./e2e/model` if spin and gcc are installed.
//
// The model has one lock, two sidecars with one lease each, and up to three commits. Sidecars pause
// and crash, leases expire and are revoked, replies get lost, and the store fails over to a lagging
// replica.
//
// The model assumes that all clocks run at the same rate, that there is one primary at a time, and
// that a write arrives either at the moment it is sent or never. It leaves out document revisions
// and barriers, batches, idempotency keys, lease adoption, local leases, restored backups,
// recovery, job ordering, and a sidecar's memory of commit outcomes. For documents, it models only
// the refusal of a write and the arrival bound.
//
// The tables in model_test.go tie the model to the code and to the manual:
//
//   - With all protocol rules enabled, the guarantees hold in every configuration, apart from seven
//     known exceptions.
//   - Disabling any one rule breaks a guarantee. Each rule refers to the function or script that
//     implements it, and to the mutant in e2e/mutate that removes it from that code.
//   - Removing any one exception makes the check of a guarantee fail. Each exception refers to the
//     section of docs/known-limits.md that documents it, and to a test that reproduces it on real
//     servers.
//
// When you change the protocol, change the model first. A failing test prints the steps of its
// counterexample.
package model
