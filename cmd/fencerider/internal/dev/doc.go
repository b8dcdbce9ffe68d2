// Package dev has the additions of `fencerider dev` to an ordinary sidecar: a private lease store, the worker's
// addresses, and a console that prints one line for each lease, write and refusal.
//
// This package may change with any version: other programs must not import it.
//
// The package never decides about a write. All runs of one user share one lease store, because two workers must
// exclude each other. That store is valkey-server, or an embedded one where that is not installed. Its fencing tokens
// rise from one run to the next, because a document refuses a token below that of its stamp.
package dev
