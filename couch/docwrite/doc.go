// Package docwrite writes CouchDB documents in such a way that a write made under one lease can't
// be stored after the first commit of the next lease. [Writer] handles a write from the check of
// the stored document through to the response. [Replayer] settles writes that were left unfinished,
// for example because their sidecar died. The HTTP handler, _bulk_docs, attachments, COPY and
// relock all use the same Writer. This package knows nothing about the worker's HTTP request, and
// reaches the lease store only through a [fence.Gate] and a [MemoStore].
//
// # Terms
//
//   - A creation is a write without a revision. An update is a write that specifies the revision it
//     replaces.
//   - A write is in doubt if it was sent, but the sidecar doesn't know whether CouchDB stored it.
//   - A barrier is a copy of the winning revision with a new stamp. Settlement writes a barrier so
//     that CouchDB will refuse a delayed update with a conflict.
//   - The send deadline is the time, shortly before the stamp's not_after, after which the writer
//     must not start sending an accepted write.
//
// # The states of a write
//
//	state      who may act                 next step
//	checked    its writer                  CouchDB lets the worker's user read the document,
//	                                       and the stored document allows the write
//	accepted   its writer, until the       the write is sent; the deadline is checked
//	           send deadline               immediately before the first byte
//	sent       CouchDB                     a response arrives after any delay, or never
//	in doubt   its writer, or else one     the write is found in the database, replayed,
//	           replayer with a claim       or blocked by a barrier
//	finished   nobody                      confirmed, refused, cancelled or quarantined
//
// # How CouchDB's responses are interpreted
//
//	status                           the writer     a replayer
//	200, 201                         confirmed      confirmed
//	202                              both: confirmed if it beats the writes on other replicas
//	409                              both: confirmed if this same write is already stored,
//	                                 otherwise refused
//	other 4xx, or 500 from a         refused        writes a barrier, then refused
//	validation function that throws
//	404, database missing            refused        quarantined
//	401, or 403 for a lockout        cancelled      retried with the sidecar's credentials,
//	                                                up to 10 times
//	425, 429                         cancelled      retried for a minute
//	408, 502, 503, 504, no response  in doubt       retried for a minute
//	other 5xx                        in doubt       tried 10 times
//
// When the retries are exhausted, the replayer writes a barrier if CouchDB allows it, and
// quarantines the write. The minute counts only while CouchDB responds to /_up, so settlement waits
// out an outage of any length.
//
// A missing response or a broken connection is never taken as proof that a write didn't happen. A
// commit's outcome is "refused" only if CouchDB refused the write, or if another revision has
// replaced the write's base revision. A write that can be neither found nor blocked by a barrier is
// quarantined, and its worker is told that the outcome is unknown. If a refusal arrives after the
// send deadline, the writer checks it against the stored document, because a replayer may have
// replayed the write in the meantime.
//
// A replayer replays any write that it finds in the commit log. The worker is therefore told of a
// refusal only after the lease store has recorded the outcome. If that takes more than 10 s, the
// worker receives lease_outcome_unknown instead. A conflict is reported without waiting, because a
// replay would fail with the same conflict.
//
// # Why a delayed write does no harm
//
//   - An update specifies the revision that it replaces, and CouchDB accepts the update only while
//     that revision is a leaf. Settlement doesn't finish an update until the revision has been
//     replaced, whether by the update itself, by another write, or by a barrier. No barrier is
//     written on a losing leaf, because the new revision could become the winner.
//   - CouchDB accepts a creation whenever the document has no live leaf. Settlement makes sure that
//     the document exists, so that the original request fails with a conflict if it arrives later.
//     Before doing so, settlement records the document in the [MemoStore], which stops all sidecars
//     from deleting it for a minute.
//
// A creation could instead supply its own revision ID (new_edits=false), which CouchDB never stores
// twice. However, CouchDB treats such a write as replication: it doesn't detect conflicts, doesn't
// report a missed quorum, and passes different documents to validation functions. v0.2.0 writes
// creations that way, and legacy.go settles its commits.
//
// # Idempotent retries
//
// For a request with an Idempotency-Key, the commit ID is derived from the idempotency key, the
// lock and the document. A digest of the worker's request is saved in the [MemoStore] before the
// write is accepted, and CouchDB's response is saved there before it is returned to the worker. A
// retry receives the saved response, or else the revision whose stamp contains the commit ID. If no
// earlier attempt has written anything and none is still open, the retry becomes a new commit, with
// the attempt number appended to its ID. If an earlier attempt left a barrier, the retry replaces
// that revision.
//
// When the gate refuses a request, its digest remains in the [MemoStore], but must not stop a
// different request from using the idempotency key. If the commit log contains no attempt, the
// idempotency key is therefore unbound, and is bound again to the first request that the log
// accepts. The idempotency key is also unbound when an accepted write is refused with lease_lost.
//
// # Origins
//
// A job's origin is the lock and fencing token under which its message was published. Under
// "origin: ordered", a write inherits the origin of its job, and the stored stamp lists the latest
// origin for each lock. A write whose origin has a lower token than the listed one is refused as
// superseded, before it reaches the gate. For an update this check is atomic, because the update
// specifies the revision whose list was compared. A creation specifies no revision and relies on
// its lease alone. Under "locks: shared", a creation can therefore replace a tombstone that another
// lock wrote after the document was read.
//
// The updated list is part of the write's [Plan], so a replayer writes exactly the same bytes. A
// write without an origin, such as a write under another rule, a barrier or a move by relock,
// preserves the stored list. The guard and [Client.Resolve] ignore origins and compare only the
// writers' own tokens. A CouchDB node without a quorum compares a write with its own replica only.
// Such a node can store an outdated result, which can win the conflict when the other nodes return.
//
// Sidecars up to v0.10.0 ignore the list, and erase it when they write the document or settle
// another sidecar's write. The list never expires. If a message carried a token that was too high,
// only a write that bypasses the sidecar can remove that token.
//
// A write has no origin in these cases:
//
//   - Its job's message was published with "stamp: short", or its rule has "per_target: many" or
//     "retry_and_reply: by_rules".
//   - It is for a different key than its job, and doesn't send the job's lease ID.
//   - Its job is a retry that lacks the original job's ID and has a different body, such as
//     re-encoded JSON.
//   - Its job is a retry that lacks the original job's ID and was published more than 10 s after
//     the acknowledgement.
//   - Its job is a retry with a new ID, published while the same sidecar was running the sender
//     again for that key. The message could be the result of that new attempt.
//
// A retry message carries its origin in the x-fence-origin header. If a storing worker forwards a
// result unchanged under a new ID, the tokens of both locks are checked. Two results from the same
// sender are ordered by the sender's token. A forwarded result occupies two of the 16 slots in a
// document's list, so eight other senders are enough to evict a token. The header has three
// optional fields: retry_lock_key is the lock for which the message is only a retry, and
// via_lock_key and via_fencing_token hold the second stamp in a retry message. A v0.12.0 sidecar
// ignores these fields and orders by the sender alone.
//
// # Request coalescing
//
// Concurrent writes from one worker to one database share HTTP requests. Each write still has its
// own state, send deadline and response.
//
//   - The lookup that precedes a creation is sent immediately if no other lookup is in flight.
//     Later lookups wait up to 50 ms for the one in flight, and are then sent together. If the
//     shared lookup fails, or shows that the document has been written before, the write sends a
//     lookup of its own.
//   - Creations share a _bulk_docs request in the same way. A creation that CouchDB refuses is
//     resent alone, so that its worker receives CouchDB's exact error. If there is no clear
//     response, every creation in the request is in doubt. A creation whose send deadline has
//     passed is left out.
//   - Updates are always sent individually.
//
// # Reading documents before a _bulk_docs request
//
// A _revs_diff request lists the leaves of all the documents, which reveals the documents that have
// never been written. If ten or more documents have a single leaf, they are read with _bulk_get.
// The rest are read with _all_docs, which costs four times as much. Tombstones are read
// individually.
//
// If the request contains deletions, the writer also asks the [MemoStore] whether a delayed
// creation of any of those documents may still arrive.
//
// Documents are read 250 at a time. In a cluster they are all read with _all_docs, because that
// also repairs lagging replicas. The exception is a system database in a cluster, whose documents
// are read individually.
//
// The result of a worker's own write is never used in place of the read before its next write.
// Replication may have brought in a different winning revision in between, and CouchDB would then
// extend the losing leaf.
//
// # Which responses from a cluster can be trusted
//
// A replica that is catching up accepts a write whose base revision the other replicas have already
// replaced, and that write can win. Every write is therefore preceded by a quorum read. As long as
// a quorum is reachable, that read reflects every write that was answered with 201.
//
//	request                     answered by       why it can be trusted
//	GET of a document, also     a quorum          CouchDB merges the replies. Settlement, COPY
//	with rev or open_revs                         and guard installation also read this way.
//	_all_docs with keys         a quorum          CouchDB reads each key as it does for a GET.
//	PUT, _bulk_docs             a quorum, or 202  After a 202 or 409, the leaves are read.
//	_revs_diff                  one replica       Used only on a single node, because it omits
//	                                              the leaves of a node that is down.
//	_bulk_get                   a quorum          Not sent to a cluster: it repairs no replica.
//	the worker's earlier read   a quorum, at the  In a cluster it never replaces the read
//	                            time              before a write.
//	_all_docs with a range      one replica       relock and settlement reread each document.
//	_shards                     one node          Every node has the whole map and routes by it.
//	_session, _up, GET /db      one node          They decide nothing about a stored document.
//
// The _shards response is cached for 10 s per database. If CouchDB doesn't provide it, the database
// is assumed to be clustered. These limits remain:
//
//   - A database that gains replicas, or is recreated with more of them, is still treated as having
//     one replica for up to 10 s.
//   - CouchDB can't list documents with a quorum. As a result, relock can miss a document, and
//     settlement can miss a new validation function.
//   - If a node doesn't know about a new database yet, a replayer that reaches this node
//     quarantines its write.
//
// # Whose permissions apply
//
// Before a write is accepted, the document is read with the worker's own credentials. The write is
// sent and settled with those credentials for as long as this process is alive and CouchDB accepts
// them. Credentials are never written to the commit log. If the database has one replica, a recent
// read by the worker replaces the check: for 10 s if the read returned the winning revision, and
// for 2 s if the document was missing. A document whose ID the sidecar generated needs no check if
// CouchDB has granted the worker access to the database within the last 10 s.
//
// A replayer that lacks the worker's credentials replays a write as the sidecar's user in these
// cases:
//
//   - The worker itself wrote as the sidecar's user.
//   - No validation function inspects the user, and the document is not a design document.
//   - Only the validation function of the recommended installation inspects the user, and the
//     worker has one of the roles that this function allows. The writer fetches each user's roles
//     from /_session once a minute.
//
// Any other write is blocked by a barrier and quarantined. Because roles are cached, a user who has
// just lost write permission may still have writes stored for up to a minute if a sidecar dies.
//
// The model in model_test.go runs the Writer and the Replayer against a simulated CouchDB that is
// slow, responds late, twice or never, runs validation functions and expires sessions. It kills
// sidecars at every step.
//
// # When a delayed write can still be stored
//
// The guard's --late option prevents all but the last of these cases, except for design documents
// and streamed attachments.
//
//   - The barrier can't be written, because CouchDB fails or a validation function refuses
//     unchanged content from the sidecar's user.
//   - A creation, or a write to a losing leaf, is not replayed. A barrier can't block either of
//     them.
//   - A creation arrives after its document has been deleted. The deletion may have come after the
//     one-minute block, from a client without a sidecar, or from a request that was already in
//     flight before settlement. The same applies to a duplicate request that a gateway sends after
//     it has responded. The [MemoStore] remembers only the latest 20,000 creations per database.
//   - The lease store has lost the commit, and the request is delayed in CouchDB for longer than
//     the arrival bound.
//   - A sidecar of v0.2.0 or earlier is involved. Those versions delete documents that are in
//     doubt, and withdraw writes that a replayer has already attempted.
//   - The document was purged.
//   - A cluster node missed the write of the next lease. The delayed write then appears as a
//     conflict.
//
// # Other limits
//
//   - For 2 s after a worker has been told that a document is missing, its creation isn't checked
//     against tombstones. The creation can replace a tombstone that another lock wrote during that
//     time.
//   - If a validation function throws an object with several fields, CouchDB fails the whole
//     _bulk_docs request with 500. All of its documents are then in doubt. The valid documents are
//     written, and the worker receives a row for each document.
//   - An Idempotency-Key applies to one document under one lock. While the first attempt is in
//     flight, a second attempt receives lease_outcome_unknown and sends nothing. A request that has
//     written nothing can be executed up to 100 times.
//   - After a 202, the leaf with the highest fencing token wins, and a tie goes to the write that
//     was accepted last. The worker receives 202 if its write won, and otherwise lease_lost or 409.
//     A conflict that arises despite a 201 isn't resolved until the next 202. Two creations under
//     the same lease, or under two different locks, remain in conflict.
//   - If a write's response was lost and the write is later found, the worker receives 201,
//     regardless of how many replicas have stored it.
//   - In a cluster, settling another user's writes reads every design document of the database for
//     each write. The lock is blocked in the meantime.
//   - A write that crashes CouchDB every time remains in doubt, so settlement replays it after each
//     restart. Its job and its lock are blocked until CouchDB responds to the write.
//   - If a later revision exists and compaction has removed the earlier ones, settlement can't tell
//     whether the write was stored. The write is then quarantined.
//   - A validation function can refuse a barrier, for example if it forbids deletions or requires a
//     version field to increase.
package docwrite
