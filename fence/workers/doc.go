// Package workers identifies the worker at the other end of a connection, and decides which leases
// it may use. It is needed when several workers share one sidecar.
//
// The package parses the workers file, looks up the Unix user at the other end of a local TCP or
// Unix socket connection ([Peer]), and checks a worker's token. A nil *Workers means that no
// workers file is configured, and anyone who can connect to a listener may use any of the sidecar's
// leases.
//
// Only workers that are listed in the file are admitted, and only the hashes of their tokens are
// stored. The package never checks whether a lease is held. It doesn't isolate workers from each
// other in CouchDB or RabbitMQ either: those servers decide who may read which data.
//
// # Decisions
//
//   - A worker is identified by the UID of its process, which it can't forge. Workers that share a
//     UID, or that run in other containers of a pod, put a token in their connection URLs instead.
//     If an entry specifies both a UID and a token, both must match.
//   - The UID of a TCP peer is read from the kernel's socket table, which works only within the
//     same network namespace. Any other peer needs a token.
//   - A token is random and at least 16 bytes long. It can't be guessed, so a single round of
//     SHA-256 is enough to protect it.
//
// # Configuration notes
//
//   - Tokens require FENCERIDER_COUCH_LOGIN=sidecar or FENCERIDER_AMQP_LOGIN=sidecar.
//   - The Unix sockets identify workers only by UID. FENCERIDER_SOCKET_MODE and the permissions of
//     the socket directory must allow the workers to connect. Root and the sidecar's own user have
//     full access.
//   - Without a policy, each worker can hold only one lease at a time.
//   - The file is read once, at startup. It is refused if other users can write to it, or if none
//     of its lease patterns can ever match.
//   - If the file contains a uid, each new connection requires a scan of the machine's whole socket
//     table. That takes 3 ms with 20 open sockets, and 29 ms with 18,000.
package workers
