package valkeystore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// MaxBatch is the maximum number of commits in one Begin call, and of outcomes in one End call. The
// limit keeps a single script from blocking the server for long.
const MaxBatch = 256

// noAttempt is the placeholder that is stored when a request has no attempt ID.
const noAttempt = "-"

// Begin implements [leaseclient.CommitLog].
func (s *Store) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	const op = "begin"
	if err := validateBegin(r); err != nil {
		return nil, err
	}
	attempt := r.Attempt
	if attempt == "" {
		attempt = noAttempt
	}
	var batched *batch
	var texts []string
	in := 0 // The shard that the request was sent to.
	piggybacked := piggybackArgs(r.Endings)
	a, err := s.begin(ctx, call{
		op: op, script: scripts.begin, lockKey: r.Ref.LockKey, identity: r.Ref.Identity, needsSteadyClock: true, deadline: r.Deadline,
		args: func(_ *layout, shard int) []string {
			commits, width, size := r.Commits, 1, 0
			batched, in = nil, shard
			if s.usesBatches(shard) && batchable(r) {
				batched = newBatch(r)
				commits = []leaseclient.Commit{{ID: batched.id, Effect: []byte(batched.payload)}}
				width, size, texts = batched.count, len(batched.payload), []string{batched.text}
			} else {
				texts, size = entryTexts(r, attempt)
			}
			args := append(identityArgs(r.Ref.Identity),
				r.Ref.LeaseID, r.Ref.OwnerPrincipalID, strconv.FormatUint(r.Ref.Token, 10),
				millis(s.opts.Bound), strconv.Itoa(s.opts.MaxEntries), strconv.FormatInt(s.opts.MaxBytes, 10), strconv.Itoa(s.opts.MaxQuarantined),
				attempt, strconv.Itoa(len(commits)),
				s.registryMode(), s.registeredUnder(r.Ref.LeaseID), strconv.Itoa(s.requiredReplicas()), millis(s.quietPeriod()),
				r.Writer, strconv.FormatUint(r.Settled, 10), strconv.Itoa(size), r.After, strconv.Itoa(width),
				millis(outcomeRetention), strconv.Itoa(maxOutcomes), strconv.Itoa(len(piggybacked)/2), s.receipts.get(r.Ref.LeaseID))
			args = slices.Grow(args, 3*len(commits))
			for _, c := range commits {
				args = append(args, c.ID, string(c.Effect))
			}
			return append(append(args, texts...), piggybacked...)
		},
	}, r.Ref)
	if err != nil {
		return nil, err
	}
	v := a.reader()
	switch a.code {
	case "begun":
		if batched != nil {
			return batched.decodeBegun(a, r.Ref.Token)
		}
		return decodeBegun(a, r.Ref.Token, texts)
	case "one_by_one":
		if batched == nil {
			return nil, outcomeUnknown(op, errors.New("a Valkey script refused a batch of commits, but the request was not a batch"))
		}
		s.disableBatches(in)
		return s.Begin(ctx, r)
	case "lease_lost":
		s.recordLeaseEnd(r.Ref.LeaseID)
		return nil, &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	case "idempotency_conflict":
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeIdempotencyConflict, Op: op, Detail: "this commit ID was already used for a different write",
		}
	case "in_flight":
		wait := v.duration()
		if v.err != nil {
			return nil, unavailable(op, v.err)
		}
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeOutcomeUnknown, Op: op, RetryAfter: min(max(wait, 100*time.Millisecond), time.Second),
			Detail: "an earlier request with this ID is still in flight, so this request was not accepted",
			Err:    &leaseclient.InFlightError{Wait: wait},
		}
	case "unsettled":
		open := &leaseclient.UnsettledError{Count: v.count(), Wait: v.duration(), UpTo: v.unsigned()}
		if v.err != nil {
			return nil, unavailable(op, v.err)
		}
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: op, RetryAfter: max(open.Wait, 100*time.Millisecond),
			Detail: "earlier writes for this key are still pending in the commit log; retry shortly",
			Err:    open,
		}
	case "early":
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: op, RetryAfter: 100 * time.Millisecond,
			Detail: "this write must follow an earlier write that the lease store has not accepted yet; retry shortly",
		}
	case "quarantine_full":
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeRateLimited, Op: op, RetryAfter: time.Minute, Err: leaseclient.ErrQuarantineFull,
			Detail: fmt.Sprintf("the quarantine for this key is full (%d writes); "+
				"make room with `fencerider quarantine retry` or `fencerider quarantine drop`", s.opts.MaxQuarantined),
		}
	case "log_full":
		full := &leaseclient.LogFullError{Entries: v.count(), Bytes: v.number()}
		if v.err != nil {
			return nil, unavailable(op, v.err)
		}
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeRateLimited, Op: op, RetryAfter: time.Second,
			Detail: "too many writes are in flight under this lease; retry after some have finished",
			Err:    full,
		}
	}
	return nil, outcomeUnknown(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
}

// entryTexts encodes the log metadata of each commit in r, and returns the total size of the
// commits' destinations and payloads. Each text starts at the size field, because the script
// prepends the log position and the timestamps. See parse_entry in scripts/lib/log.lua.
func entryTexts(r leaseclient.BeginRequest, attempt string) (texts []string, size int) {
	texts = make([]string, len(r.Commits))
	for i, c := range r.Commits {
		n := len(c.Target) + len(c.Effect)
		size += n
		texts[i] = strings.Join([]string{
			strconv.Itoa(n), attempt, commitDigest(c), string(c.Kind), r.Ref.LeaseID, r.Ref.ExecutionID, cmp.Or(c.TraceID, r.Ref.TraceID), c.Target,
		}, " ")
	}
	return texts, size
}

// commitDigest hashes a commit's kind, destination and payload. The store retains the digest after
// deleting the payload, so that it can check that a reused commit ID refers to the same commit.
func commitDigest(c leaseclient.Commit) string {
	h := sha256.New()
	for _, part := range [...][]byte{[]byte(c.Kind), []byte(c.Target), c.Effect} {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		h.Write(part)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// validateBegin checks the parts of a request that begin.lua does not validate.
func validateBegin(r leaseclient.BeginRequest) error {
	if len(r.Commits) == 0 || len(r.Commits) > MaxBatch {
		return &leaseclient.InvalidError{Field: "commits", Reason: fmt.Sprintf("must be from 1 to %d", MaxBatch)}
	}
	if r.Ref.LockKey != r.Ref.Identity.LockKey() {
		return &leaseclient.InvalidError{Field: "lock_key", Reason: "does not match the identity"}
	}
	if r.Deadline.IsZero() {
		return &leaseclient.InvalidError{Field: "deadline_at", Reason: "missing"}
	}
	for _, f := range [...]struct{ name, value string }{
		{"lease_id", r.Ref.LeaseID},
		{"owner_principal_id", r.Ref.OwnerPrincipalID},
		{"execution_id", r.Ref.ExecutionID},
		{"trace_id", r.Ref.TraceID},
	} {
		if err := leaseclient.ValidateIdentifier(f.name, f.value); err != nil {
			return err
		}
	}
	if r.Attempt != "" {
		if err := leaseclient.ValidateIdentifier("attempt", r.Attempt); err != nil {
			return err
		}
	}
	if r.Writer != "" && !strings.HasPrefix(r.Attempt, r.Writer+":") {
		return &leaseclient.InvalidError{Field: "attempt", Reason: "must start with the writer's ID followed by a colon"}
	}
	seen := make(map[string]bool, len(r.Commits))
	for _, c := range r.Commits {
		if c.TraceID != "" {
			if err := leaseclient.ValidateIdentifier("trace_id", c.TraceID); err != nil {
				return err
			}
		}
		if err := leaseclient.ValidateIdentifier("commit_id", c.ID); err != nil {
			return err
		}
		if seen[c.ID] {
			return &leaseclient.InvalidError{Field: "commit_id", Reason: "appears more than once in the request"}
		}
		seen[c.ID] = true
		if c.Kind != leaseclient.KindDocument && c.Kind != leaseclient.KindPublish {
			return &leaseclient.InvalidError{Field: "kind", Reason: "unknown"}
		}
		if len(c.Target) > leaseclient.MaxTargetBytes {
			return &leaseclient.InvalidError{Field: "target", Reason: fmt.Sprintf("longer than %d bytes", leaseclient.MaxTargetBytes)}
		}
	}
	return nil
}

// decodeBegun decodes the reply of begin.lua. The reply starts with the values shared by all newly
// accepted commits, followed by the values of each commit that had already been accepted earlier.
// The receipt of a new commit is the full text of its log entry.
func decodeBegun(a *reply, token uint64, texts []string) (*leaseclient.Begun, error) {
	v := a.reader()
	seq, notAfter, expiresAt := v.unsigned(), v.time(), v.time()
	out := &leaseclient.Begun{Now: a.now, Sent: a.sent, Commits: make([]leaseclient.BegunCommit, len(texts)), Ended: v.number() == 1}
	for v.more() {
		i := v.count() - 1
		if i < 0 || i >= len(texts) || out.Commits[i].Repeated {
			return nil, outcomeUnknown("begin", errors.New("a Valkey script returned a result for a commit that was not in the request"))
		}
		out.Commits[i] = leaseclient.BegunCommit{
			Seq: v.unsigned(), AcceptedAt: v.time(), NotAfter: v.time(), ExpiresAt: v.time(),
			Prior: leaseclient.Outcome(v.text()), Repeated: true,
		}
	}
	if v.err != nil {
		return nil, outcomeUnknown("begin", v.err)
	}
	times := fmt.Sprintf(" %d %d %d %d ", token, a.now, notAfter, expiresAt)
	for i := range out.Commits {
		if out.Commits[i].Repeated {
			continue
		}
		out.Commits[i] = leaseclient.BegunCommit{
			Seq: seq, AcceptedAt: a.now, NotAfter: notAfter, ExpiresAt: expiresAt,
			Receipt: "1 " + strconv.FormatUint(seq, 10) + times + texts[i],
		}
		seq++
	}
	return out, nil
}

// Claim implements [leaseclient.CommitLog].
func (s *Store) Claim(ctx context.Context, r leaseclient.ClaimRequest) (*leaseclient.Claimed, error) {
	const op = "claim"
	switch r.Mode {
	case leaseclient.ClaimBefore, leaseclient.ClaimSweep, leaseclient.ClaimOwn:
	default:
		return nil, &leaseclient.InvalidError{Field: "mode", Reason: "is not a valid claim mode"}
	}
	if err := leaseclient.ValidateIdentifier("claimer", r.Claimer); err != nil {
		return nil, err
	}
	if len(r.IDs) > MaxBatch || (r.Mode == leaseclient.ClaimOwn) == (len(r.IDs) == 0) {
		return nil, &leaseclient.InvalidError{
			Field: "ids", Reason: fmt.Sprintf("must have 1 to %d IDs in claim mode own, and none in other modes", MaxBatch),
		}
	}
	if len(r.Attempts) != 0 && len(r.Attempts) != len(r.IDs) {
		return nil, &leaseclient.InvalidError{Field: "attempts", Reason: "must be empty or have one attempt for each commit ID"}
	}
	if r.Deadline.IsZero() {
		return nil, &leaseclient.InvalidError{Field: "deadline_at", Reason: "missing"}
	}
	if r.Writer != "" {
		if err := leaseclient.ValidateIdentifier("writer", r.Writer); err != nil {
			return nil, err
		}
	}
	if r.MaxEntries <= 0 || r.MaxEntries > MaxBatch {
		r.MaxEntries = MaxBatch
	}
	if r.MaxBytes <= 0 {
		r.MaxBytes = 8 << 20
	}
	a, err := s.do(ctx, call{
		op: op, script: scripts.claim, lockKey: r.LockKey, needsSteadyClock: true, deadline: r.Deadline, success: "claimed",
		args: func(*layout, int) []string {
			args := []string{
				string(r.Mode), r.Claimer, millis(s.opts.ClaimTime), strconv.FormatUint(r.Token, 10),
				strconv.Itoa(r.MaxEntries), strconv.FormatInt(r.MaxBytes, 10), r.Writer, strconv.FormatUint(r.UpTo, 10), strconv.Itoa(len(r.IDs)),
			}
			args = append(args, r.IDs...)
			if len(r.Attempts) == 0 {
				return append(args, make([]string, len(r.IDs))...)
			}
			return append(args, r.Attempts...)
		},
	})
	if err != nil {
		return nil, err
	}
	return s.decodeClaimed(ctx, a, r)
}

// decodeClaimed decodes the reply of claim.lua.
func (s *Store) decodeClaimed(ctx context.Context, a *reply, r leaseclient.ClaimRequest) (*leaseclient.Claimed, error) {
	v := a.reader()
	out := &leaseclient.Claimed{
		Wait: v.duration(), Settled: v.text() == "settled", UpTo: v.unsigned(),
		Now: a.now, Until: a.sent + s.opts.ClaimTime, Ended: make(map[string]leaseclient.Outcome),
	}
	identity, count := v.text(), v.count()
	out.Tried = v.unsigned()
	rows := v.logRows(count)
	for v.more() {
		id := v.text()
		out.Ended[id] = leaseclient.Outcome(v.text())
	}
	if v.err != nil {
		// The claim may have been granted.
		return nil, outcomeUnknown("claim", v.err)
	}
	if count == 0 {
		return out, nil
	}
	id, err := leaseclient.ParseCanonical(identity)
	if err != nil || id.LockKey() != r.LockKey {
		return nil, s.reportCorrupt(ctx, "claim", r.LockKey, r.Claimer, "fence: another identity")
	}
	for _, row := range rows {
		es, err := parseEntries(row)
		if err != nil {
			return nil, s.reportCorrupt(ctx, "claim", r.LockKey, r.Claimer, err.Error())
		}
		for _, e := range es {
			// Return only the requested commits from a batch. The writer may still be sending the
			// others.
			if r.Mode == leaseclient.ClaimOwn && !slices.Contains(r.IDs, e.ID) {
				continue
			}
			e.Identity, e.LockKey = id, r.LockKey
			out.Entries = append(out.Entries, e)
		}
	}
	out.Entries = out.Entries[:min(len(out.Entries), r.MaxEntries)]
	return out, nil
}

// logRow is a log entry as scripts return it.
type logRow struct{ id, text, payload string }

func (v *replyReader) logRows(count int) (rows []logRow) {
	for len(rows) < count && v.err == nil {
		rows = append(rows, logRow{id: v.text(), text: v.text(), payload: v.text()})
	}
	return rows
}

// lastLogRows reads all remaining values of a reply as log entries.
func (v *replyReader) lastLogRows() []logRow { return v.logRows((len(v.left) + 2) / 3) }

// errCorruptEntry means that a commit log entry can't be parsed.
var errCorruptEntry = errors.New("log: an entry is damaged")

// errPayloadMismatch means that a commit's payload doesn't match the digest in its log entry.
var errPayloadMismatch = errors.New("log: an effect is not the one that was accepted")

// parseEntry decodes the log metadata of a commit; see parse_entry in scripts/lib/log.lua. It also
// verifies the payload's SHA-256 digest, which Lua scripts can't compute. Callers store the text of
// a returned error in Valkey's list of corrupt locks.
func parseEntry(r logRow) (leaseclient.Entry, error) {
	const parts = 14
	v := replyReader{left: strings.SplitN(r.text, " ", parts)}
	if len(v.left) != parts {
		return leaseclient.Entry{}, errCorruptEntry
	}
	version := v.text()
	e := leaseclient.Entry{Seq: v.unsigned(), Token: v.unsigned(), AcceptedAt: v.time(), NotAfter: v.time(), ExpiresAt: v.time()}
	v.number() // the size
	attempt, accepted := v.text(), v.text()
	e.ID, e.Kind = r.id, leaseclient.Kind(v.text())
	e.LeaseID, e.ExecutionID, e.TraceID, e.Target = v.text(), v.text(), v.text(), v.text()
	switch {
	case version != "1" && version != "2":
		return leaseclient.Entry{}, errCorruptEntry
	case v.err != nil:
		return leaseclient.Entry{}, errors.New("log: a number is malformed")
	}
	if attempt != noAttempt {
		e.Attempt = attempt
	}
	if r.payload != "" {
		e.Effect = []byte(r.payload)
	}
	digest := commitDigest
	if version == "2" {
		digest = quarantineDigest
	}
	if _, many := commitKind(e.Kind); many {
		digest = func(c leaseclient.Commit) string {
			return commitDigest(leaseclient.Commit{Kind: c.Kind, Effect: c.Effect})
		}
	}
	if digest(e.Commit) != accepted {
		return e, errPayloadMismatch
	}
	return e, nil
}

// Unclaim implements [leaseclient.CommitLog].
func (s *Store) Unclaim(ctx context.Context, lockKey, claimer string) error {
	_, err := s.do(ctx, call{
		op: "unclaim", script: scripts.unclaim, lockKey: lockKey, success: "unclaimed",
		args: func(*layout, int) []string { return []string{claimer, ""} },
	})
	return err
}

// reportCorrupt adds a lock to the list of corrupt locks. It also releases the caller's claim (the
// exclusive right to finish the lock's open commits). It is used for corruption that the client
// detects but scripts can't, such as a SHA-256 mismatch. It returns the error that the operation
// should fail with.
func (s *Store) reportCorrupt(ctx context.Context, op, lockKey, claimer, what string) error {
	_, err := s.do(ctx, call{
		op: op, script: scripts.unclaim, lockKey: lockKey,
		args: func(*layout, int) []string { return []string{claimer, what} },
	})
	if errors.Is(err, ErrCorrupt) {
		return err
	}
	// The lock could not be listed as corrupt. Report the corruption to the caller anyway.
	err = unavailable(op, fmt.Errorf("%w: %s", ErrCorrupt, what))
	s.alert(call{op: op}, err)
	return err
}

// Unsettled implements [leaseclient.CommitLog].
func (s *Store) Unsettled(ctx context.Context, shard int, after leaseclient.UnsettledCursor, limit int) ([]string, leaseclient.UnsettledCursor, error) {
	const op = "list unsettled"
	var end leaseclient.UnsettledCursor
	limit = min(max(limit, 1), leaseclient.MaxUnsettled)
	since, digest := "-inf", ""
	if after != end {
		if _, err := strconv.ParseFloat(after.Since, 64); err != nil {
			return nil, end, &leaseclient.InvalidError{Field: "after", Reason: "is not a valid cursor for this listing"}
		}
		since, digest = after.Since, digestText(after.LockKey)
	}
	a, err := s.read(ctx, call{
		op: op, script: scripts.unsettled, shard: shard, success: "listed",
		args: func(*layout, int) []string {
			return []string{strconv.Itoa(limit), since, digest, strconv.FormatInt((s.opts.Policy.MaxTTL + s.opts.Bound).Milliseconds(), 10)}
		},
	})
	if err != nil {
		return nil, end, err
	}
	keys := []string{}
	var last leaseclient.UnsettledCursor
	for v := a.reader(); v.more(); {
		last = leaseclient.UnsettledCursor{LockKey: leaseclient.LockKeyPrefix + v.text(), Since: v.text()}
		if v.err != nil {
			return nil, end, unavailable(op, v.err)
		}
		if _, err := leaseclient.ParseLockKey(last.LockKey); err != nil {
			err := unavailable(op, fmt.Errorf("%w: the list of unsettled locks contains an invalid lock digest", ErrCorrupt))
			s.alert(call{op: op}, err)
			return nil, end, err
		}
		keys = append(keys, last.LockKey)
	}
	if len(keys) < limit {
		return keys, end, nil
	}
	return keys, last, nil
}

// Shards implements [leaseclient.CommitLog].
func (s *Store) Shards(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	defer cancel()
	l, err := s.loadLayout(ctx, "read layout")
	if err != nil {
		return 0, err
	}
	return l.shards, nil
}
