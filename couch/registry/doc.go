// Package registry keeps a second record of the fencing tokens, outside the lease store. It is a CouchDB database with
// one entry for each identity that has committed under a registered lease, and one reservation for each shard of a
// namespace of format 3.
//
// # Scope
//
// The package defines the documents of its database, and makes all changes to them. An entry is raised by a write that
// names its revision. It is never lowered or deleted.
//
// # Rules
//
// The registry never accepts a worker's write; the lease store does. The registry only reveals that the lease store has
// lost data, so it runs on another server. It has no cache.
//
// # Decisions
//
//   - A lease is registered before its first commit, even if its entry already has the same values. An entry that was
//     read may exist on too few nodes of a cluster. Only a write that reached its quorum is certain to be seen by the
//     next reader.
//   - A reservation has the id "<namespace>~reserved:<shard>-of-<shards>". That is outside the range of the entries, which
//     earlier releases read page by page.
//   - A cluster may serve a read from one replica that has missed a write. So before an entry is used to validate a
//     token, it is written again unchanged, which fails if most replicas have a later revision. If there is no entry, a
//     probe document is written to the same nodes, and the entry is read again. A server with one replica is only read.
//   - A listing comes from one replica. Listed entries are written again, and the reservations of all shards are read from
//     a quorum if one is listed. An entry that the listing lacks still refuses an old token at its registration, but does not
//     raise a first reservation. So recover, upgrade and a new namespace of an old name need replicas that have caught up.
//   - The counts of the database come from one replica, too. They only start a comparison with the lease store.
//   - On a server with one replica, concurrent lookups share a request that begins after all of their calls.
//   - Two writers of a cluster can both be told that they have succeeded. So the entry is read again after each write
//     to a cluster.
//   - The status 202, which says that a write has missed its quorum, is a failure.
//   - Conflicting revisions of an entry are merged by taking the maximum of each number. If two leases share the
//     highest token, it belongs to neither. Nor does a reservation belong to either of two histories.
package registry
