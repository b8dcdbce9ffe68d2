// Package operations holds the end-to-end scenarios that run only nightly. Like those of package
// e2e, they start real sidecars against real servers. They test:
//
//   - reports to operators, events for workers, and repairs by an operator
//   - a worker's process and its restart, and who gets a busy key
//   - single options of the policy or the settings, observe mode, and StarIntel's own locks
//   - logins, TLS and the settings of the servers
//   - the use of resources, and corner cases of retries, startup, reloading and shutdown
//
// A scenario belongs in package e2e instead if it tests a guarantee or the design's safety argument,
// or if it must detect a mutant. Of the guarantees, only the operator's repairs of the quarantine
// are tested here alone.
package operations
