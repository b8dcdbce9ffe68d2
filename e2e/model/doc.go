// Package model checks the protocol of package fence with the model checker spin, which tries every interleaving of
// fence.pml in seven fixed worlds. `make test-gate` runs it, and so does `go test -v ./e2e/model` with spin and gcc
// installed.
//
// The model has one lock, two sidecars with one lease each, and up to three commits. Sidecars pause and die, leases
// expire and are taken away, replies get lost, and the store fails over to a replica that lags.
//
// It assumes that clocks run at one rate, that there is one primary at a time, and that an effect arrives when it is
// sent or never. It omits revisions and barriers, batches, idempotency keys, adoption, local leases, restored backups,
// recovery, the order of jobs, and a sidecar's memory of outcomes. Of a document it has only the refusal and the arrival bound.
//
// The tables of model_test.go tie the model to the code and to the manual:
//
//   - With every rule, the promises hold in each world, apart from seven exceptions.
//   - Without any one rule, a promise breaks. The rule names its function or script, and the bug of e2e/mutate that
//     removes it there.
//   - Without any one exception, a promise breaks. The exception names its sentence of docs/known-limits.md, and a test
//     that shows it on real servers.
//
// When the protocol changes, change the model first. A test that fails prints the steps of its counterexample.
package model
