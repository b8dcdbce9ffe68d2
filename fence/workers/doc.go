// Package workers says which worker is at the other end of a connection, and which
// leases it may use, where several workers share one sidecar.
//
// The package parses the workers file, finds the user at the other end of a local TCP
// or unix connection ([Peer]), and checks a worker's token. A nil *Workers means that
// there is no file: whoever reaches a listener may use every lease of the sidecar.
//
// The package keeps only the hash of a token, never checks whether a lease is held,
// and admits only workers that the file names. It does not isolate workers from each
// other in CouchDB and RabbitMQ: those servers decide who may read which data.
//
// # Decisions
//
//   - A worker is identified by the user that its process runs as, which it cannot forge.
//     Workers that share a user, or run in other containers of a pod, have a token in
//     their URLs. An entry that names both requires both.
//   - The user of a TCP peer is read from the kernel's socket table. That works only in
//     the same network namespace. Any other peer needs a token.
//   - A token is random and has at least 16 bytes, so it cannot be guessed and one
//     SHA-256 is enough.
//
// # What a setup needs
//
//   - A token needs FENCERIDER_COUCH_LOGIN=sidecar or FENCERIDER_AMQP_LOGIN=sidecar.
//   - The unix sockets recognize workers by uid only, and FENCERIDER_SOCKET_MODE and the directory must let them in. Root and
//     the sidecar's user may do everything.
//   - Without a policy, each worker can hold one lease at a time.
//   - The file is read at the start. It is refused if others can write it, or if none of its leases can match.
//   - With a uid in the file, each new connection costs a read of the machine's whole table of sockets. That takes 3 ms beside
//     20 sockets, and 29 ms beside 18,000.
package workers
