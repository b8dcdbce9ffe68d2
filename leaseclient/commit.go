package leaseclient

import (
	"context"
	"time"
)

// Kind is the type of a commit's payload. It determines whether the CouchDB or the RabbitMQ adapter
// can complete the commit.
type Kind string

// These are the types of payload that a commit can carry.
const (
	// KindDocument is a write of one CouchDB document, conditional on the document's revision.
	KindDocument Kind = "document"
	// KindPublish is a publish of one RabbitMQ message.
	KindPublish Kind = "publish"
)

// Outcome is the result of a commit, such as confirmed or refused.
type Outcome string

// These are the possible outcomes of a commit. OutcomeUnknown is returned to callers only while the
// final outcome is pending, and is never used to remove an entry from the commit log.
const (
	// OutcomeConfirmed means that CouchDB stored the document or RabbitMQ confirmed the message.
	OutcomeConfirmed Outcome = "confirmed"
	// OutcomeRefused means that the write was refused, either by CouchDB or RabbitMQ or by a check
	// that ran before it was sent.
	OutcomeRefused Outcome = "refused"
	// OutcomeCancelled means that the commit was withdrawn before its payload was sent to CouchDB
	// or RabbitMQ.
	OutcomeCancelled Outcome = "cancelled"
	// OutcomeQuarantined means that the payload couldn't be delivered, so the commit was moved to
	// quarantine for an operator to handle.
	OutcomeQuarantined Outcome = "quarantined"
	// OutcomeUnknown means that the outcome isn't known yet.
	OutcomeUnknown Outcome = "unknown"
)

// Commit is a single document write or message publish. The lease store must accept it before it is
// sent to CouchDB or RabbitMQ.
type Commit struct {
	// ID is a globally unique idempotency key. Calling Begin again with the same ID returns the
	// original commit, provided that Kind, Target and Effect are unchanged.
	ID string
	// Kind says whether the commit is a document write or a message publish, which determines the
	// adapter that can complete it.
	Kind Kind
	// Target is the commit's destination: the database and document ID, or the exchange and routing
	// key. It is limited to MaxTargetBytes, and is shown to operators. If the payload isn't in the
	// commit log, another process can't resend the write. That process uses Target to check whether
	// the write arrived.
	Target string
	// Effect is the payload: the data that another process would need to complete the write. It
	// excludes the stamp (the lease and fencing token that the sidecar adds to a write). It is
	// empty if the payload is too large for the commit log.
	Effect []byte
	// TraceID is the trace ID to record with the write. If it is empty, the lease's trace ID is
	// used. It may differ between retries of Begin.
	TraceID string
	// Traceparent is the W3C traceparent header that the worker sent. It is used only for tracing,
	// and isn't sent to the lease store.
	Traceparent string
	// Once promises that ID was freshly generated and that no other attempt has used it. The lease
	// store can then save all commits of a Begin call in a single record. That record can be looked
	// up only by [BeginRequest].Attempt, not by commit ID.
	Once bool
}

// MaxTargetBytes is the maximum length of [Commit.Target].
const MaxTargetBytes = 4096

// Entry is an accepted commit as it is stored in the commit log.
type Entry struct {
	Commit
	Identity Identity
	LockKey  string
	// Seq is the entry's sequence number in its lock's commit log. Sequence numbers only increase.
	Seq         uint64
	Token       uint64
	LeaseID     string
	ExecutionID string
	TraceID     string
	// Attempt is the [BeginRequest].Attempt of the request that created the entry. It may be empty.
	Attempt string
	// AcceptedAt is when the lease store accepted the commit. The write logically happens at that
	// moment (its linearization point).
	//
	// NotAfter is the original writer's deadline for sending the payload. After the deadline, a
	// process must claim the commit with [CommitLog.Claim] before it may send the payload.
	//
	// ExpiresAt is the lease's expiry time as of AcceptedAt.
	AcceptedAt StoreTime
	NotAfter   StoreTime
	ExpiresAt  StoreTime
}

// BeginRequest asks the lease store to accept an ordered batch of commits for one lock. Either all
// of the commits are accepted or none are.
type BeginRequest struct {
	Ref      Ref
	Deadline time.Time
	Commits  []Commit
	// Attempt identifies the caller's attempt to make these commits. A retry with the same value
	// returns the commits that were already accepted. A request with a different value fails with
	// an [*InFlightError] while one of its commits is unfinished. An attempt that cancels a commit
	// removes only its own log entry, even if another attempt used the same commit ID.
	Attempt string
	// Writer identifies the calling process. If it is set, Attempt must start with Writer followed
	// by a colon.
	//
	// Unfinished commits of earlier leases always make Begin return an [*UnsettledError]. If Writer
	// is set, these commits of the current lease do too:
	//
	//   - Unfinished commits that other processes made.
	//   - The caller's own commits, if the server may have lost their outcomes.
	Writer string
	// Settled is a sequence number in the commit log. A Claim call has reported that no commits up
	// to this number remain to be finished. It is zero if the caller hasn't called Claim. See
	// [UnsettledError].
	Settled uint64
	// After keeps pipelined requests in order. If the writer's previous request is still awaiting
	// its reply, After is that request's Attempt. The lease store then accepts the new commits only
	// if that attempt created the last entry in the commit log. If the store refuses them, the
	// caller retries after the previous reply has arrived.
	After string
	// Endings lists finished commits of the same lock, with their receipts. The lease store may
	// remove them from the commit log in the same atomic step that accepts the new commits.
	// [Begun].Ended reports whether it did.
	Endings []Ending
}

// BegunCommit is the lease store's result for one commit in an accepted batch.
type BegunCommit struct {
	// Seq, AcceptedAt and NotAfter are set when the commit is first accepted, and don't change if
	// Begin is retried.
	Seq        uint64
	AcceptedAt StoreTime
	NotAfter   StoreTime
	ExpiresAt  StoreTime
	// Repeated is true if a commit with this ID had already been accepted.
	Repeated bool
	// Prior is the commit's outcome if the commit has already finished. In that case, the caller
	// must not send the payload.
	Prior Outcome
	// Receipt is an opaque record of the accepted commit, which the caller passes back in
	// [Ending].Receipt. It may be empty.
	Receipt string
}

// Begun is the result of a successful [CommitLog].Begin call.
type Begun struct {
	Commits []BegunCommit
	Now     StoreTime
	// Sent is the local boot clock reading (see [Clock]) from when the request was sent.
	Sent time.Duration
	// Ended is true if the commits in [BeginRequest].Endings were removed from the commit log. If
	// it is false, the caller must remove them by calling [CommitLog].End.
	Ended bool
}

// UnsettledError is returned by Begin when the commit log contains unfinished commits that must be
// settled (completed or refused) before new commits are accepted. These are commits made under an
// earlier lease of the same lock, plus the cases described at [BeginRequest].Writer.
type UnsettledError struct {
	// Count is the number of entries in the commit log.
	Count int
	// UpTo is the sequence number of the last entry in the commit log. The caller uses Claim to
	// finish the commits up to this number. When Claim reports that none remain, the caller retries
	// Begin with this number in [BeginRequest].Settled.
	UpTo uint64
	// Wait is how long the oldest entry is still reserved for the process that wrote it. After
	// that, other processes may claim the entry and finish its write.
	Wait time.Duration
}

// Error implements error.
func (e *UnsettledError) Error() string {
	return "earlier writes under this lock must finish before new writes are accepted"
}

// InFlightError is returned by Begin when another attempt is still working on a commit with the
// same ID, under the same lease. No commit in the batch was accepted. Only that other attempt may
// send the payload or record the outcome, unless a process takes over the commit with
// [CommitLog.Claim].
type InFlightError struct {
	// Wait is how long the original attempt has left to send the payload, or zero if that time has
	// passed. Afterward, a process must claim the commit with [CommitLog.Claim] before it may send
	// the payload.
	Wait time.Duration
}

// Error implements error.
func (e *InFlightError) Error() string {
	return "another attempt to make the same write is still in flight"
}

// LogFullError is returned by Begin when the lock's commit log has reached its size limit.
type LogFullError struct {
	// Entries and Bytes give the current size of the commit log.
	Entries int
	Bytes   int64
}

// Error implements error.
func (e *LogFullError) Error() string {
	return "the commit log of this lock is full because too many writes are unfinished"
}

// SettlingError is returned by End when it can't remove the commits in IDs, because a settler may
// be sending their payloads. A settler is a process that has claimed unfinished commits to complete
// them. Only a caller that holds no claim receives this error.
//
// Those commits remain in the commit log, because otherwise the next lease holder could write
// before their payloads arrive. All other commits in the call were removed. The caller should retry
// End until the settler has finished or its claim has expired. Once a settler has claimed a
// document write, the write remains in the log until it is confirmed or a settler removes it.
type SettlingError struct {
	IDs []string
}

// Error implements error.
func (e *SettlingError) Error() string { return "another process is completing these writes" }

// Ending reports a commit's outcome to the lease store, which then removes the commit from the
// commit log.
type Ending struct {
	ID      string
	Outcome Outcome
	// Attempt, if set, makes the removal conditional: the entry is removed only if this attempt
	// created it.
	Attempt string
	// Receipt is the optional [BegunCommit].Receipt of this commit. Passing it back makes the
	// removal much cheaper for the lease store.
	Receipt string
	// Forget tells the lease store that it needn't record the outcome, because no caller will ask
	// for it. Set Forget only if the Begin request was sent exactly once and its reply was
	// received. Otherwise a duplicate of that request may still arrive, and the store needs the
	// recorded outcome to avoid accepting the commit again.
	Forget bool
}

// ClaimMode selects which commit log entries a process may claim for settlement (finishing writes
// that were accepted but have no outcome yet).
type ClaimMode string

// These are the claim modes. Every mode claims the oldest entries first. Except with ClaimOwn, an
// entry can't be claimed until its NotAfter deadline has passed.
const (
	// ClaimBefore claims entries from leases with a lower fencing token than the caller's. If
	// [ClaimRequest].Writer is set, it also claims entries that other processes made under the
	// caller's lease. A process uses this mode before it makes its first commit.
	ClaimBefore ClaimMode = "before"
	// ClaimSweep claims entries whose lease is no longer active. It also claims entries of an
	// active lease once they are overdue by a full TTL. The background sweeper uses this mode to
	// finish the writes on locks that no one acquires again.
	ClaimSweep ClaimMode = "sweep"
	// ClaimOwn claims the entries listed in [ClaimRequest].IDs immediately. The sidecar that
	// created the entries uses this mode, after making sure that it won't send the original writes.
	ClaimOwn ClaimMode = "own"
)

// ClaimRequest asks for the exclusive right to settle (complete or refuse) a lock's unfinished
// commits. Only one process at a time can hold the claim on a lock, and the claim expires
// automatically.
type ClaimRequest struct {
	LockKey string
	Mode    ClaimMode
	// Claimer identifies the process that makes the claim. Another request with the same Claimer
	// extends the claim.
	Claimer string
	// Token is the caller's fencing token. ClaimBefore claims entries with lower tokens.
	Token uint64
	// Writer and UpTo extend ClaimBefore to entries of the caller's own lease. Writer identifies
	// the calling process. An entry is claimed if it blocks that process's new commits and its
	// sequence number is at most UpTo.
	//
	// The caller takes UpTo from an [UnsettledError], or first sends zero and takes it from the
	// reply. It must use the same UpTo until [Claimed].Settled is true.
	Writer string
	UpTo   uint64
	// IDs lists the commits to claim in ClaimOwn mode, and Attempts lists the attempt that created
	// each of them. If Attempts is empty, the lease store has to search for commits that were
	// accepted as a batch.
	IDs      []string
	Attempts []string
	// MaxEntries and MaxBytes limit the size of the reply. The first entry is returned even if it
	// exceeds MaxBytes.
	MaxEntries int
	MaxBytes   int64
	Deadline   time.Time
}

// UnsettledCursor is a pagination cursor for [CommitLog.Unsettled]. It identifies the last lock on
// the previous page, and remains valid even if that lock is removed from the list.
type UnsettledCursor struct {
	// Since is the timestamp by which the list is sorted, in the lease store's own format.
	Since   string
	LockKey string
}

// MaxUnsettled is the maximum page size of [CommitLog.Unsettled].
const MaxUnsettled = 1000

// Claimed is the result of [CommitLog.Claim].
type Claimed struct {
	// Entries are the claimed commits, in the order in which they must be settled.
	Entries []Entry
	// Wait is how long to wait before retrying if no entry can be claimed yet, either because the
	// entries are too recent or because another process holds the claim.
	Wait time.Duration
	// Settled is true if no entries remain to be settled in the requested claim mode.
	Settled bool
	// UpTo is the value for [ClaimRequest].UpTo in the caller's next requests. Among the entries of
	// the caller's own lease, ClaimBefore claims only those with a sequence number up to UpTo. It
	// is zero if no entry of that lease blocks the caller's new commits.
	UpTo uint64
	// Ended maps the commit IDs of a ClaimOwn request to their outcomes, for commits that have
	// already been removed from the commit log. IDs that were never in the log are omitted.
	Ended map[string]Outcome
	// Until is the earliest local boot clock reading (see [Clock]) at which the claim may expire.
	// The caller must not send any claimed payload after this time.
	Until time.Duration
	Now   StoreTime
	// Tried is the sequence number of the last document write that an earlier Claim call returned.
	// The earlier caller may have sent the writes up to this number to CouchDB, and those requests
	// may still be in flight.
	Tried uint64
}

// Logged describes the commit log of one lock, which contains the commits that were accepted but
// haven't finished.
type Logged struct {
	LockKey  string
	Identity Identity
	// Entries contains the oldest entries of the commit log, without their payloads. Total is the
	// number of entries in the whole log.
	Entries []Entry
	Total   int
	// Damage describes the corruption if the commit log couldn't be read.
	Damage string
}

// These constants limit how many locks, and how many entries per lock, [LogReader.Logged] returns.
const (
	MaxLoggedLocks   = 100
	MaxLoggedEntries = 100
)

// MaxOpen is the maximum number of entries that [LogReader.LoggedOf] returns.
const MaxOpen = 10_000

// LogReader reads commit logs so that operators can inspect them.
type LogReader interface {
	// Logged lists the non-empty commit logs of one shard, starting with the log that has waited
	// longest, and returns the total number of such logs. It lists at most [MaxLoggedLocks] logs,
	// with at most [MaxLoggedEntries] entries each.
	Logged(ctx context.Context, shard int) (logs []Logged, total int, err error)
	// LoggedOf returns the oldest entries in one lock's commit log, at most [MaxOpen] of them. It
	// reads the result's Identity from the lock's fencing token counter, which outlives the lock's
	// leases. Identity is empty only if the lease store has no such counter.
	LoggedOf(ctx context.Context, lockKey string) (Logged, error)
	// Shards returns the number of shards.
	Shards(ctx context.Context) (int, error)
}

// CommitLog is the part of the lease store that fences writes: it accepts a write only while the
// write's lease is active, and tracks the write until it finishes.
//
// As in [Store], each method is atomic, uses the lease store's clock, and returns errors of type
// [*Error]. An error from Begin may wrap an [*UnsettledError], an [*InFlightError] or a
// [*LogFullError].
type CommitLog interface {
	// Begin accepts commits if their lease is still active in the lease store, and raises the
	// lock's high-water mark (the highest fencing token that has committed). It is idempotent for
	// each commit ID.
	Begin(ctx context.Context, r BeginRequest) (*Begun, error)
	// End removes finished commits from the commit log, ignoring unknown IDs. If claimer is set but
	// doesn't hold the lock's claim, End fails with [CodeLost]. If claimer is empty, the error may
	// wrap a [*SettlingError].
	End(ctx context.Context, lockKey, claimer string, endings []Ending) error
	// Claim gives the caller the exclusive right to settle a lock's unfinished commits, and returns
	// those commits.
	Claim(ctx context.Context, r ClaimRequest) (*Claimed, error)
	// Unclaim releases a claim before it expires.
	Unclaim(ctx context.Context, lockKey, claimer string) error
	// Unsettled lists the locks in one shard that have an overdue commit, meaning that the oldest
	// commit log entry is past its NotAfter deadline. It returns their lock keys, starting with the
	// lock that has waited longest.
	//
	// A page contains at most limit keys. A limit above [MaxUnsettled] has no further effect. Pass
	// the zero cursor to get the first page; next is zero on the last page. Pagination isn't a
	// snapshot, so a lock whose position changes between calls may be skipped or listed twice.
	Unsettled(ctx context.Context, shard int, after UnsettledCursor, limit int) (keys []string, next UnsettledCursor, err error)
	// Shards returns the number of shards in the namespace.
	Shards(ctx context.Context) (int, error)
}
