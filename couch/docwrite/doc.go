// Package docwrite writes documents so that no write of a lease can land after the first commit of the next lease.
// [Writer] takes a write from the check of the stored document to the response. [Replayer] finishes writes whose
// sidecar is gone. The handler, _bulk_docs, attachments, copies and relock use the same writer. This package does not
// know the worker's HTTP request, and sees the lease store only as a [fence.Gate] and a [MemoStore].
//
// # The states of a write
//
//	state      who may act                next step
//	asked      its writer                 CouchDB shows the document to the worker's own user, and
//	                                      the stored document allows the write
//	accepted   its writer, until shortly  the write is sent; its time limit is checked directly
//	           before not_after           before the first byte
//	sent       CouchDB                    a response after any time, or none
//	in doubt   its writer, else one       the write is found, or repeated, or barred
//	           settler with a claim
//	ended      nobody                     confirmed, refused, cancelled or quarantined
//
// # The meaning of CouchDB's responses
//
//	status                          the writer                   a settler
//	200, 201                        confirmed                    confirmed
//	202                             confirmed if it wins against the writes on other replicas
//	409                             confirmed if it is this very write, delivered twice; else refused
//	other 4xx, 500 of a validation  refused                      barred, then refused
//	function that throws
//	404, no database                refused                      quarantined
//	401, 403 of a login lockout     cancelled                    retried with the sidecar's login,
//	                                                             up to 10 times
//	425, 429                        cancelled                    tried for a minute
//	408, 502, 503, 504, no response in doubt                     tried for a minute
//	other 5xx                       in doubt                     tried 10 times
//
// After the last try the write is barred if CouchDB allows it, and quarantined. The minute runs only while CouchDB
// responds to /_up: settlement waits as long as an outage lasts.
//
// A missing response or a broken connection never means that a write did not happen. A commit ends as refused only when
// CouchDB has refused its write, or when another revision has replaced the one that the write names. A write that can
// be neither found nor barred is quarantined, and its worker is told that the outcome is unknown. A refusal that comes
// after the time limit is compared with the document, since a settler may have repeated the write.
//
// A settler repeats every write that it finds in the log. So the worker gets a refusal only when the lease store has the
// ending, and after 10 s lease_outcome_unknown instead. A conflict does not wait, since a settler would get it too.
//
// # Why a late arrival does no harm
//
//   - An update names the revision that it replaces, and CouchDB takes it only while that revision is a
//     leaf. Settlement does not end an update before the revision has been replaced: by the update
//     itself, by another write, or by a barrier. A barrier is the winner, written once more with a stamp
//     of its own. A losing leaf gets no barrier, since the new revision could win.
//   - A creation is an ordinary write without a revision. CouchDB takes it whenever the document has no
//     living leaf. Settlement makes the document exist, and the first request is a conflict from then on.
//     Before that, settlement notes the document in the [MemoStore], and no sidecar deletes it for a minute.
//
// A creation could bring its own revision along (new_edits=false), which CouchDB never takes twice. But CouchDB treats
// such a write as replication: it finds no conflict, reports no missed quorum, and shows validation functions other
// documents. v0.2.0 writes creations that way, and legacy.go settles its entries.
//
// # Repetitions
//
// The commit id of a request with an Idempotency-Key follows from the key, the lock and the document. Before the write
// is accepted, the [MemoStore] gets a digest of the worker's request. CouchDB's response is added before the worker gets
// it. A repetition gets that response, or the revision that carries the commit id. If no attempt has written anything
// and none is open, the repetition is a new commit whose id has the number of the attempt. It replaces the barrier of
// an earlier attempt.
//
// The digest of a request that the gate has refused stays in the [MemoStore], but must not block the key for a different
// request. So if the log has no attempt, the key is unbound, and the first request that the log accepts binds it. An
// accepted write that is refused with lease_lost unbinds its key, too.
//
// # Origins
//
// Under "origin: ordered", a write has the origin of its job, and the stored stamp lists the latest origin of each lock. A
// lower token of a listed lock gets superseded before the gate is asked. An update names the revision whose list was
// compared, so the check is atomic. A creation names none, and relies on its lease: under "locks: shared", it can replace a
// tombstone that another lock has left since its read.
//
// The new list is part of the plan, so a settler writes the same bytes. Every write without an origin keeps the stored list:
// one under another rule, a barrier, a move by relock. The guard and [Client.Resolve] compare only the writers' own tokens.
// A node without a quorum compares a write with its own replica alone. So it can store a late result, which can win the
// conflict when the other nodes return.
//
// Up to v0.10.0, a sidecar ignores the list. Its write, or its settlement of another sidecar's write, erases it. A list has no
// expiry: after a message with too high a token, only a write that bypasses the sidecar removes that token.
//
// A write has no origin in these cases:
//
//   - Its job's message has "stamp: short", or its rule has "per_target: many" or "retry_and_reply: by_rules".
//   - It is for another target than its job's, and does not name the job's lease.
//   - Its job is a retry without the id of the first job, and with a changed body, such as JSON that was encoded again.
//   - Its job is a retry without that id, which was sent over 10 s after the acknowledgement.
//   - Its job is a retry with a new id, which was sent while the same sidecar ran the sender again for that target. The retry
//     could be the result of that run.
//
// A retry has its origin in the header x-fence-origin. If a storing worker passes a result on, unchanged and under a new id,
// the tokens of both locks apply. Between two results of one sender, the sender's token decides. Such a result takes two of the
// 16 places in a document's list, so eight other senders can make the list forget a token. Its header has the optional fields
// retry_lock_key (the lock for which the message is only a retry), via_lock_key and via_fencing_token (the second stamp, in a
// retry). A sidecar of v0.12.0 ignores these fields, and orders by the sender alone.
//
// # Shared requests
//
// Writes of one worker to one database that wait at the same time share requests. Each write keeps its own state, time
// limit and response.
//
//   - The lookup before a creation is sent at once if no other lookup is running. Further lookups wait for the running
//     one, at most 50 ms, and are sent together. If the shared lookup fails, or the document has been written before,
//     the write sends its own.
//   - Creations share a _bulk_docs in the same way. A creation that CouchDB refuses is sent once more by itself, so
//     that its worker gets CouchDB's exact error. Without a clear response each creation is in doubt. A creation whose
//     time limit has passed is left out.
//   - Updates are sent one by one.
//
// # The read before a _bulk_docs
//
// _revs_diff lists the leaves of all documents, and so finds those that have never been written. If ten or more have a
// single leaf, _bulk_get reads these. _all_docs reads the others, at four times the cost. A tombstone is read by itself.
//
// A request with deletions also asks the [MemoStore] whether a creation of its documents may still arrive.
//
// The documents are read 250 at a time. In a cluster, _all_docs reads all of them, since it also repairs replicas that lag.
// Those of a system database are read one by one there.
//
// A worker's own write never replaces the read before its next one. Replication may have brought another winner in
// between, and CouchDB would extend the losing leaf.
//
// # Which answers of a cluster count
//
// A replica that is catching up takes a write whose revision the others have replaced, and that write can win. So each
// write follows a read from a quorum. That read shows every write that has got 201, while a quorum is reachable.
//
//	request                     answered by       why it can be trusted
//	GET of a document, also     a quorum          CouchDB merges the replies. Settlement, COPY and the
//	with rev or open_revs                         installation of the guard read this way, too.
//	_all_docs with keys         a quorum          CouchDB reads each key as for a GET.
//	PUT, _bulk_docs             a quorum, or 202  After 202 or 409 the leaves are read.
//	_revs_diff                  one replica       Only on a single node: it omits an absent node's leaves.
//	_bulk_get                   a quorum          It repairs no replica, and is not sent to a cluster.
//	the worker's earlier read   a quorum, then    In a cluster it never replaces the read before a write.
//	_all_docs with a range      one replica       relock and settlement read a listed document again.
//	_shards                     one node          Each node has the whole map, and routes requests by it.
//	_session, _up, GET /db      one node          They decide nothing about a stored document.
//
// _shards is asked once in 10 s for a database. Without an answer, the database counts as a cluster's. Limits:
//
//   - A database that gets further replicas, or is created again with more, counts as a single one for up to 10 s.
//   - CouchDB has no listing by quorum. relock can miss a document, and settlement a new validation function.
//   - A node that does not know a new database yet makes a settler quarantine its write.
//
// # Whose permissions apply
//
// CouchDB is asked with the worker's own login before a write is accepted. The write is sent and settled with that
// login as long as this process lives and CouchDB accepts it. The log never sees a login. With one replica, the worker's own read
// replaces that check: for 10 s if it has returned the winner, and for 2 s if the document was missing. A document
// whose id the sidecar has chosen needs no check if CouchDB has let the worker use the database within 10 s.
//
// Without the worker's login a settler repeats a write with the sidecar's user, in these cases:
//
//   - The worker has written as that user.
//   - No validation function reads who writes, and the document is no design document.
//   - Only the function of the recommended installation reads it, and the worker has one of its roles.
//     The writer asks /_session for the roles of a login once a minute.
//
// Every other write is barred and quarantined. So a user who has just lost the permission to write may still write for
// up to a minute if a sidecar dies.
//
// The model in model_test.go runs this writer and this effector against a CouchDB that is slow, responds late, twice or
// not at all, has validation functions and lets logins expire, with sidecars that are killed at every step.
//
// # When a write can land late
//
// The guard's option --late stops all of these but the last, except for design documents and streamed attachments.
//
//   - The barrier cannot be written: CouchDB fails, or a validation function refuses unchanged content from the
//     sidecar's user.
//   - A creation, or a write to the loser of a conflict, is not repeated. Neither can be barred.
//   - A creation arrives after its document was deleted: after the minute, by a client without a sidecar, or by a
//     deletion that was under way before settlement. The same applies to a copy that a gateway sends after it has
//     responded. The [MemoStore] holds the latest 20,000 creations of a database.
//   - The lease store has forgotten the write, and CouchDB holds its request for longer than the arrival bound.
//   - A sidecar of v0.2.0 or earlier takes part: it deletes documents in doubt, and withdraws writes that a settler
//     has tried.
//   - The document was purged.
//   - A node of a cluster has missed the successor's write. The late write then shows as a conflict.
//
// # Other limits
//
//   - For 2 s after a worker was told that a document is missing, its creation is not compared with a tombstone. It
//     can replace one that another lock has left in that time.
//   - A validation function that throws an object with several fields makes CouchDB fail a whole _bulk_docs with 500.
//     Its documents are then in doubt: the valid ones are written, and the worker gets a row for each.
//   - An Idempotency-Key applies to one document under one lock. While the first attempt is under way, a second one
//     gets lease_outcome_unknown and sends nothing. A request that has written nothing is carried out again up to 100
//     times.
//   - After a 202, the leaf with the highest fencing token wins, and of those the last accepted one. The worker gets
//     202 if its write was kept, and otherwise lease_lost or 409. A conflict that arises despite a 201 is resolved only
//     at the next 202. Two creations under one lease, or under two locks, stay a conflict.
//   - A write whose response was lost gets 201 when it is found, however many replicas have it.
//   - In a cluster, the settlement of another user's writes reads each design document of the database for each write. The lock
//     waits meanwhile.
//   - A write that stops CouchDB each time stays in doubt, so settlement repeats it after each restart. Its job and its lock
//     wait until CouchDB responds to it.
//   - If a later revision exists, and a compaction has removed the earlier ones, settlement cannot see whether the write has
//     arrived. The write then goes to quarantine.
//   - A validation function refuses a barrier if it forbids deletions, for example, or demands a rising version.
package docwrite
