// Package api is the HTTP API of leases: one set of operations on the control
// socket, for the worker beside the sidecar, and over TCP, for holders of API
// keys.
//
// # Scope
//
// The package owns the callers ([Principal]) and their permissions, the format
// of requests and responses, cursors, limits, and one audit event for every
// request. The document at /openapi.json describes the API, and tests check the
// handlers against it.
//
// # Rules
//
// The package never decides about a lease: the store does. It never reveals
// another owner, a lock key or a backend. Access to the socket alone never
// allows taking a lease away: that needs an API key with the capability.
//
// # Decisions
//
//   - The sidecar renews a lease that was acquired over the control socket. A lease that
//     was acquired with an API key is renewed by its holder, who must name the service
//     instance that acquired it.
//   - Mutations name a lease by its id. A lease that is unknown, another owner's, out
//     of scope, or ended is lease_lost in every case, so that nobody learns who holds
//     which lease.
//   - A cursor is encrypted and bound to its principal and its filter, because its
//     position is the digest of a lock key.
//   - An empty or null field is an error. An instance or a token that the caller has
//     lost must not pass for one that was omitted.
//   - A missing identity component defaults to the configured one on the control socket,
//     and is an error over TCP.
//   - The execution, job, trace and instance of an acquisition default to values that are
//     derived from its request id, so that a repeated request stays the same.
//   - An operation that takes a lease away is refused while an audit sink is broken. If it
//     was done but could not be audited everywhere, it returns lease_outcome_unknown, and
//     a repetition audits it again. A request has one event, which says what was done.
//
// # Deadlines and releases
//
//   - deadline_at includes the time to finish the writes of earlier leases.
//   - A release with an API key is also written to the registry, so that the lease stays ended if Valkey loses data.
//     `fencerider status` counts the releases that wait for that.
package api
