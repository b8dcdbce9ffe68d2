// Package api implements the HTTP lease API. The same operations are served on the control socket,
// for the sidecar's own worker, and over TCP, for clients with an API key.
//
// # Scope
//
// The package handles authentication and authorization (see [Principal]), the request and response
// formats, pagination cursors, and rate limits and quotas. It records one audit event per request.
// The OpenAPI document at /openapi.json describes the API, and tests check the handlers against it.
//
// # Rules
//
// Only the lease store decides whether a lease is granted or valid; this package passes requests
// on. Responses never reveal another owner's identity or lock key, or any details of a backend.
// Access to the control socket is not enough to force-release or revoke a lease. Both operations
// require an API key with the [apikey.ForceRelease] capability.
//
// # Decisions
//
//   - The sidecar renews leases that were acquired over the control socket. A client that acquired
//     a lease with an API key renews it itself, and must send the ID of the service instance that
//     acquired it.
//   - Requests that modify a lease identify it by its lease ID. The response is lease_lost whether
//     the lease is unknown, belongs to another owner, is out of scope or is no longer active, so
//     callers can't find out who holds which lease.
//   - A cursor is encrypted, because it contains the digest of a lock key. It is valid only for the
//     principal and the filter that it was issued for.
//   - An empty or null field is an error. Otherwise, a client that had lost its instance ID or
//     fencing token would be treated as if it had omitted the field on purpose.
//   - On the control socket, a missing identity component defaults to the configured value. Over
//     TCP, a missing component is an error.
//   - If an acquire request omits the execution, job, trace or instance ID, the default is derived
//     from the request ID, so that a retry has the same inputs as the original request.
//   - Force-release and revoke are refused while an audit sink is failing. If the operation
//     succeeds but a sink can't record it, the response is lease_outcome_unknown, and a retry
//     records the event again. The request's single audit event still reports that the operation
//     succeeded.
//
// # Deadlines and releases
//
//   - deadline_at also covers the time needed to finish the pending writes of earlier leases.
//   - A release made with an API key is also written to the registry, so that the lease stays
//     released even if Valkey loses data. `fencerider status` shows how many releases have yet to
//     be written.
package api
