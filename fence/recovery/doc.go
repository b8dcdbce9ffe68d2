// Package recovery makes a namespace of the lease store safe to use again after the store has lost
// data, for example through a restore from backup, a failover that lost lease grants, or a
// disaster.
//
// # Scope
//
// [Run] performs the steps of a recovery in order, and decides whether fencing tokens must continue
// in a higher epoch (a range of 2^40 tokens). [Verifier] checks every lock against the registry
// after the store restarts. [RegistryWatch] rewrites token reservations that the registry has lost.
//
// # Rules
//
// A recovery never lowers a token counter or an epoch, and invalidates every existing lease. It
// doesn't reopen a namespace until every previously accepted write has either arrived or been cut
// off. It never bases a decision on the lease store's data alone.
//
// # Decisions
//
//   - A recovery can be interrupted at any point and run again. Closing the namespace, raising the
//     counters and reopening the namespace are each idempotent, and the namespace remains closed in
//     between. These steps erase the signs of data loss, so the store records the loss in the
//     namespace markers in the same operation. A repeated recovery then chooses the same epoch, or
//     is refused again.
//   - If the registry shows that the store has lost any data at all, tokens continue in the next
//     epoch, because the registry may not know every token that was granted.
//   - Without a registry, tokens continue above the store's clock, because a restored backup
//     doesn't know about later epochs. If the store is empty, the operator must still supply an
//     epoch, because only the lost markers could have shown that an epoch above the clock was in
//     use.
//   - If a recovery has neither a record of the used tokens nor an epoch, it is refused before it
//     closes the namespace.
//   - A document's stamp identifies a lock only by its lock key, which isn't enough to recreate a
//     lost counter. A stamp of an unknown lock therefore leads to a higher epoch instead.
//
// # Rare cases without a registry
//
//   - If Valkey's clock is behind its own tokens, or behind a time or token that a running sidecar
//     has seen, tokens continue above those values and the alert "clock" is raised. Each restart or
//     recovery can move the tokens 17 minutes ahead.
//   - If the tokens have moved ahead, or the clock was ahead at a restart, a correct clock counts
//     as behind until it has caught up.
//   - Clock-based tokens are in about epoch 1,600. An operator who has chosen a higher epoch, and
//     then restores a backup from an earlier epoch, must run recover with a new, higher --epoch.
//   - Under trust-store, a sidecar of v0.6.0 or earlier can reuse a token until a newer sidecar has
//     noticed the restart, which takes up to 15 s.
//   - If Valkey has lost the record that a job's lease was released or revoked, that lease can
//     write only through its own sidecar.
//   - Where the clock isn't used, lost tokens are reused under trust-store. With the registry off,
//     they are reused if the backup is older than the last recovery.
//
// # Manual repairs
//
//   - If a reservation in the registry is damaged, delete its document,
//     NAMESPACE~reserved:SHARD-of-SHARDS, and run recover with --next-epoch.
//   - The hash {NAMESPACE:sN}:corrupt lists damaged records in Valkey.
//   - Instead of running BGREWRITEAOF after an append-only file was truncated, you can run
//     `valkey-check-aof --fix` before each start of Valkey.
//   - A quarantined document is retried with the credentials in FENCERIDER_COUCHDB_URL.
package recovery
