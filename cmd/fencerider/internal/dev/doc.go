// Package dev has the additions of `fencerider dev` to an ordinary sidecar: a private lease store, the worker's
// addresses, and a console that prints one line for each lease, write and refusal.
//
// This package may change with any version: other programs must not import it.
//
// The package never decides about a write. All runs of one user share one lease store, because two workers must
// exclude each other. That store is valkey-server, or an embedded one where that is not installed. Its fencing tokens
// rise from one run to the next, because a document refuses a token below that of its stamp.
//
// The last run to exit stops the store; after kill -9, the next run does. The embedded store runs the same scripts in memory.
// When it stops, it forgets everything but its highest token, even unfinished writes.
//
// The namespace is fencerider-dev, and is created at the start. The pause after a revocation is 3 s instead of a minute.
// A run with a policy takes over the documents that a run without one has written under the key "default".
//
// For the command celery, dev also reads BROKER_URL and CELERY_BROKER. If it cannot use that broker, it warns, and goes on with
// its other servers.
//
// # macOS
//
// docs/commands.md#macos says how signals and acknowledgements differ there.
package dev
