// Package app builds a sidecar's components from the settings and wires them together. No other
// package builds a lease store, a gate or a protocol adapter.
//
// [Parts] opens each component on first use, and closes the components in reverse order. A command
// such as `quarantine retry` opens only the few that it needs. [Run] opens all of them and runs a
// sidecar. Defaults for settings are defined only in package config, so this package passes fully
// populated options to each component.
//
// # Follow the start of a sidecar
//
// main calls cli.Main, which selects the command. `fencerider run`, `exec` and `dev` read the
// settings with config.Load, and call [Run] through runSidecar in cli/root.go. Run, in sidecar.go,
// performs the following steps. Each step builds on the earlier ones, and none waits for a server:
//
//  1. ReadPolicy reads the policy, which determines the lease that each write needs. reload.go
//     rereads the policy on request.
//  2. openStore first opens the audit log, which is therefore closed last. It then opens the lease
//     store (Valkey) and the registry, a CouchDB database that is used to detect when Valkey has
//     lost a fencing token.
//  3. openGate opens the CouchDB and RabbitMQ clients, and the gate. The gate asks the lease store
//     to accept each write. It also uses the replayers in upstreams.go to finish the writes that a
//     dead sidecar left behind.
//  4. openOwner opens the state file, which lists the leases of the previous sidecar process. It
//     determines the owner under which the sidecar acquires leases, and whether the settings
//     configure a fixed key (one lease that is held for as long as the worker runs).
//  5. openListeners reads the files that the listeners need: API keys, certificates and the workers
//     file.
//  6. openTracing wraps the gate so that it reports writes to an OpenTelemetry collector, if one is
//     configured.
//  7. openLeases builds the lease manager, which acquires and renews leases, and the job table on
//     top of it. Jobs in the state file are restored as stale attempts (attempts that have lost
//     their lease but may still be running).
//  8. openAdapters builds the two servers that workers connect to: the HTTP handler in package
//     couch and the AMQP server in package rabbit. Both look up a write's lease in the job table,
//     and pass the write through the gate.
//
// Run passes the finished components to proxy.New. Sidecar.Run in proxy/sidecar.go then opens the
// sockets and listeners, starts the gate and the lease manager, resumes the leases in the state
// file, and acquires the fixed key's lease. The sidecar is ready when all readiness checks pass:
// its own in proxy/health.go, and the server checks in upstreams.go. Readiness only affects probes
// and the start of a worker. Writes don't depend on it: an outage causes a write to be refused only
// if that write needs the server that is down.
//
// Once the listeners accept connections, `exec` calls child.Run. That function starts the worker
// when the fixed key's lease is held, or when beginQueueWorker in proxy/queueworker.go allows it.
//
// On a termination signal, proxy/shutdown.go stops accepting work, finishes the writes that were
// already accepted, and releases the leases. [Run] then closes the components.
//
// Next, read "Follow a write" in package couch, "Follow a publish" in package rabbit and
// "Follow a job" in fence/jobs.
package app
