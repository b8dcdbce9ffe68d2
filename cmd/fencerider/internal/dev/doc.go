// Package dev implements what `fencerider dev` adds to an ordinary sidecar: a private lease store,
// handling of the worker's server URLs, and a console that prints one line for each lease, write
// and refusal. A "session" is one running `fencerider dev` process (a "run" in identifiers).
//
// This package may change in any version, so other programs must not import it.
//
// The package never decides whether a write is allowed. All sessions of one user share a lease
// store, so that their workers exclude each other. That store is valkey-server if it is installed,
// and an embedded replacement otherwise. Fencing tokens keep increasing across sessions, because a
// write to a document is refused if its token is lower than the token in the document's stamp.
//
// The last session to exit stops the store. If that session is killed with SIGKILL, the next
// session stops the store when it exits. The embedded store runs the same Lua scripts as Valkey,
// but in memory. When it stops, all of its data is lost, including unfinished writes; only the
// highest token is preserved.
//
// The namespace is fencerider-dev, and is created at startup. After a revocation, the pause before
// a lease is acquired again is 3 s instead of a minute. A session with a policy takes over the
// documents that a session without a policy wrote under the key "default".
//
// If the worker's command is celery, dev also reads BROKER_URL and CELERY_BROKER. If it can't use
// that broker, it prints a warning and continues with the other servers.
//
// # macOS
//
// docs/local-development.md#macos describes how signals and acknowledgements differ on macOS.
package dev
