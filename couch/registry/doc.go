// Package registry keeps a second record of fencing tokens outside the lease store, so that data
// loss in the lease store can be detected. The registry is a CouchDB database with two kinds of
// documents. There is an entry for each identity that has committed under a registered lease. For
// namespaces of format 3, there is also a reservation for each shard, which holds an upper bound on
// the tokens that the shard may have granted.
//
// # Scope
//
// This package defines the documents in the registry database and makes all changes to them. An
// entry's tokens are raised with a compare-and-swap on its revision. They are never lowered, and
// entries are never deleted.
//
// # Rules
//
// The lease store accepts workers' writes, and the registry never does. The registry only reveals
// that the lease store has lost data, which is why it runs on a different server. Nothing is
// cached.
//
// # Decisions
//
//   - A lease is registered with a write before its first commit, even if its entry already has the
//     same values. In a cluster, the entry that was read may exist on too few nodes. Only a write
//     that reached its quorum is guaranteed to be visible to the next reader.
//   - A reservation's ID is "<namespace>~reserved:<shard>-of-<shards>". That puts it outside the ID
//     range of the entries, which earlier releases page through.
//   - A cluster may serve a read from a single replica that has missed a write. Before an entry is
//     used to validate a token, it is therefore rewritten unchanged, which fails if most replicas
//     have a later revision. If the entry doesn't exist, a probe document is written to the same
//     nodes, and the entry is then read again. On a server with one replica, a plain read is
//     enough.
//   - A listing is served by a single replica. To compensate, the listed entries are rewritten, and
//     if any reservation is listed, the reservations of all shards are read from a quorum. An entry
//     that is missing from the listing still refuses an old token at registration, but isn't taken
//     into account for a shard's first reservation. The replicas must therefore have caught up
//     before you run recover or upgrade, or create a namespace with a name that was used before.
//   - The database's document and update counts also come from a single replica. They are used only
//     to trigger a comparison with the lease store.
//   - On a server with one replica, concurrent lookups share a request. That request always starts
//     after all the calls that share it.
//   - In a cluster, two conflicting writers can both be told that they succeeded. The entry is
//     therefore read again after each write to a cluster.
//   - Status 202, which means that a write missed its quorum, is treated as a failure.
//   - Conflicting revisions of an entry are merged by taking the maximum of each number. If two
//     leases share the highest token, the token belongs to neither. Likewise, if two Valkey
//     histories (the data since a restart or failover) claim a reservation, it belongs to neither.
package registry
