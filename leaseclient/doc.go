// Package leaseclient defines the types and interfaces for leases. A lease gives one owner the
// exclusive right to work on a key, such as an order or a URL, for a limited time. Field names call
// the key a "target".
//
// # Contents
//
// An [Identity] is a key together with six other components, such as the tenant. Each identity has
// one lock, which has at most one active [Lease] at a time. A commit is a document write or a
// message publish made under a lease.
//
// The [Store] interface manages leases, and the [CommitLog] interface accepts commits. Package
// valkeystore implements both. A [Keeper] renews a lease in the background and reports when the
// lease is lost. [Codes] lists all result codes.
//
// # Limits
//
// Nothing in this package authorizes a write. A [Keeper] only tells a worker when to stop; the
// lease store accepts or refuses each commit atomically. The package doesn't depend on the
// sidecar's proxies.
//
// The package never retries an operation whose outcome is unknown. It returns [CodeOutcomeUnknown],
// and the caller learns the outcome by resending the request with the same request ID.
//
// # Time
//
// The package uses three clocks and never mixes them:
//
//   - The lease store's clock ([StoreTime]) decides when leases begin and expire.
//   - The boot clock ([Clock]) measures a lease's remaining time locally, starting from when the
//     request was sent. It keeps running while the machine is suspended.
//   - The wall clock is used only for the deadlines that callers set.
package leaseclient
