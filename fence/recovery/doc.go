// Package recovery makes a namespace of the lease store safe again after the store
// has forgotten something: after a restore, a failover that lost grants, or a
// disaster.
//
// # Scope
//
// The order of the steps, the rule by which a higher epoch is chosen, the watch
// that proves every lock after a restart of the store, and the watch that has lost
// reservations written to the registry again.
//
// # Rules
//
// It never lowers a counter or an epoch, never lets a lease live on, and never
// opens a namespace before everything that was accepted before has arrived or was
// cut off. It decides nothing by the lease store's word alone.
//
// # Decisions
//
//   - A recovery can be stopped anywhere and begun again: closing, raising and
//     opening are each repeatable, and the namespace stays closed in between.
//     These steps remove the traces of a loss, so the store notes the loss in its markers
//     in the same step. A repeated recovery then chooses the same epoch, or refuses again.
//   - Where the registry shows that the store had lost anything at all, tokens go
//     on from the next epoch: the registry may not know every token that was granted.
//   - Without a registry, tokens continue above the store's clock, because a restored backup does not
//     know the epochs that came after it. An empty store still needs an epoch from the operator:
//     only its markers could tell of an epoch above the clock.
//   - A recovery that lacks a proof or an epoch is refused before the namespace closes.
//   - Stamps in documents name a lock by its key only. A counter that the store
//     has lost cannot be recreated from them, so they lead to a higher epoch
//     instead.
//
// # Rare cases without a registry
//
//   - If Valkey's clock is behind its tokens, or behind a time or token that a running sidecar has seen, tokens continue above
//     these, with the alert "clock". Each restart or recovery can move them 17 minutes ahead.
//   - If the tokens have moved ahead, or the clock was ahead at a restart, the correct clock counts as behind until it has
//     caught up.
//   - The clock's epoch is about 1,600. An operator who has chosen a higher one, and restores a backup of an earlier epoch,
//     must run recover with a new, higher --epoch.
//   - Under trust-store, a sidecar of v0.6.0 or earlier can repeat a token until a newer sidecar has noticed the restart. That
//     takes up to 15 s.
//   - The lease of a job whose end Valkey has lost writes only through its own sidecar.
//   - Where the clock is not used, lost tokens repeat under trust-store. With the registry off, they repeat if the backup is
//     older than the last recovery.
//
// # Repairs by hand
//
//   - If a reservation in the registry is damaged, delete its document, NAMESPACE~reserved:SHARD-of-SHARDS, and run recover
//     with --next-epoch.
//   - The hash {NAMESPACE:sN}:corrupt lists damaged records in Valkey.
//   - `valkey-check-aof --fix` before each start of Valkey can replace BGREWRITEAOF after a truncated append-only file.
//   - A document from quarantine is written as the user in FENCERIDER_COUCHDB_URL.
package recovery
