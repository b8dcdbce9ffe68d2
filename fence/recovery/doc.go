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
package recovery
