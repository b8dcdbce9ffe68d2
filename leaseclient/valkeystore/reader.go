package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// read is like do, for scripts that don't modify leases. Such scripts are safe to retry, so a lost
// reply is reported as unavailable instead of as an unknown outcome.
func (s *Store) read(ctx context.Context, c call) (*reply, error) {
	a, err := s.do(ctx, c)
	if leaseclient.CodeOf(err) == leaseclient.CodeOutcomeUnknown {
		if !c.deadline.IsZero() && !time.Now().Before(c.deadline) {
			return nil, &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: c.op, Err: err}
		}
		return nil, unavailable(c.op, err)
	}
	return a, err
}

// Inspect implements [leaseclient.Store].
func (s *Store) Inspect(ctx context.Context, r leaseclient.InspectRequest) (*leaseclient.Inspected, error) {
	const op = "inspect"
	if err := r.Validate(); err != nil {
		return nil, err
	}
	c := call{op: op, script: scripts.inspect, deadline: r.Deadline}
	if r.LeaseID == "" {
		c.lockKey, c.identity = r.Identity.LockKey(), r.Identity
		c.args = func(*layout, int) []string { return identityArgs(r.Identity) }
	} else {
		shard, ok := shardOfLease(r.LeaseID)
		if !ok && s.starIntel == nil {
			// The lease ID isn't in this store's format, so the lease can't exist.
			return nil, &leaseclient.Error{Code: leaseclient.CodeNotFound, Op: op}
		}
		c.shard = shard
		c.args = func(*layout, int) []string { return []string{"", "", r.LeaseID, lockOfLease(r.LeaseID)} }
	}
	a, err := s.read(ctx, c)
	if err != nil {
		return nil, err
	}
	switch a.code {
	case "lease_inspected":
		lease, err := a.reader().lease(c.lockKey, r.LeaseID)
		if err != nil {
			return nil, unavailable(op, err)
		}
		s.recordInspection(lease, a.localExpiry(lease))
		return &leaseclient.Inspected{Lease: lease, Now: a.now, Sent: a.sent}, nil
	case "lease_not_found":
		return nil, &leaseclient.Error{Code: leaseclient.CodeNotFound, Op: op}
	}
	return nil, unavailable(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
}

// Adopt implements [leaseclient.Adopter].
func (s *Store) Adopt(ctx context.Context, r leaseclient.AdoptRequest) (*leaseclient.Adopted, error) {
	const op = "adopt"
	if err := r.Validate(); err != nil {
		return nil, err
	}
	if s.grantedByStarIntel(r.LeaseID) {
		return s.adoptFromStarIntel(ctx, r)
	}
	if r.LockKey == "" {
		r.LockKey = r.Identity.LockKey()
	}
	a, err := s.read(ctx, call{
		op: op, script: scripts.adopt, lockKey: r.LockKey, deadline: r.Deadline, needsSteadyClock: true,
		args: func(*layout, int) []string {
			return []string{
				r.LeaseID, strconv.FormatUint(r.Token, 10), strconv.FormatInt(int64(r.ExpiresAt), 10), r.ExecutionID, r.TraceID,
			}
		},
	})
	if err != nil {
		return nil, err
	}
	switch a.code {
	case "lease_adopted":
		v := a.reader()
		predecessor := v.text()
		lease, err := v.lease(r.LockKey, r.LeaseID)
		if errors.Is(err, errIdentityMismatch) {
			// The record's identity doesn't match its lock key. The script couldn't detect that,
			// because the adoption request gave it only the lock key.
			return nil, s.reportCorrupt(ctx, op, r.LockKey, "", err.Error())
		}
		if err != nil {
			return nil, unavailable(op, err)
		}
		s.adopted.add(lease.LeaseID, a.localExpiry(lease), s.opts.Clock.Boot())
		return &leaseclient.Adopted{Lease: lease, Now: a.now, Sent: a.sent, Predecessor: predecessor}, nil
	case "lease_lost":
		return nil, &leaseclient.Error{Code: leaseclient.CodeLost, Op: op}
	}
	return nil, unavailable(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
}

// maxListCalls limits how many script calls List makes for one page, so that a page returns quickly
// even if the namespace has many empty shards.
const maxListCalls = 64

// listCursor is the position at which a listing resumes: the shard, and the digest of the last lock
// that was read from that shard.
type listCursor struct {
	shard  int
	digest string
}

// parseListCursor parses the cursor of a listing.
func parseListCursor(cursor string) (listCursor, error) {
	if cursor == "" {
		return listCursor{}, nil
	}
	invalid := &leaseclient.InvalidError{Field: "cursor", Reason: "is not a valid cursor for this listing"}
	shard, digest, ok := strings.Cut(cursor, ".")
	n, err := strconv.Atoi(shard)
	if !ok || err != nil || n < 0 || n >= MaxShards || strconv.Itoa(n) != shard {
		return listCursor{}, invalid
	}
	if digest != "" {
		if _, err := leaseclient.ParseLockKey(leaseclient.LockKeyPrefix + digest); err != nil {
			return listCursor{}, invalid
		}
	}
	return listCursor{n, digest}, nil
}

// String encodes the position as a cursor.
func (p listCursor) String() string { return strconv.Itoa(p.shard) + "." + p.digest }

// List implements [leaseclient.Reader]. Leases are ordered by shard, and by lock digest within each
// shard.
func (s *Store) List(ctx context.Context, r leaseclient.ListRequest) (*leaseclient.Listed, error) {
	const op = "list"
	if err := r.Validate(); err != nil {
		return nil, err
	}
	cursor, err := parseListCursor(r.Cursor)
	if err != nil {
		return nil, err
	}
	limit := r.Limit
	if limit == 0 {
		limit = leaseclient.DefaultPage
	}
	filter := []string{string(r.By), r.TenantID, r.ProgramID}
	switch r.By {
	case leaseclient.ListByOwner:
		filter = append(filter, r.PrincipalID, "")
	case leaseclient.ListByTarget:
		filter = append(filter, r.TargetNamespace, r.TargetID)
	default:
		filter = append(filter, "", "")
	}
	shards, err := s.Shards(ctx)
	if err != nil {
		return nil, err
	}
	out := &leaseclient.Listed{Leases: []leaseclient.Lease{}}
	for calls := 0; cursor.shard < shards; calls++ {
		want := limit - len(out.Leases)
		if want == 0 || calls == maxListCalls {
			out.Next = cursor.String()
			return out, nil
		}
		a, err := s.read(ctx, call{
			op: op, script: scripts.list, shard: cursor.shard, deadline: r.Deadline, success: "listed",
			args: func(*layout, int) []string {
				return append([]string{strconv.Itoa(want), cursor.digest}, filter...)
			},
		})
		if err != nil {
			return nil, err
		}
		v := a.reader()
		last, rows, corruption := v.text(), v.count(), v.text()
		for v.more() {
			out.Leases = append(out.Leases, v.record())
		}
		if v.err != nil {
			return nil, unavailable(op, v.err)
		}
		out.Now = a.now
		if corruption != "" {
			// Return the page without the corrupt row. The script has listed
			// its lock as corrupt.
			s.alert(call{op: op}, fmt.Errorf("%w: %s", ErrCorrupt, corruption))
		}
		if rows == want {
			cursor.digest = last
		} else {
			cursor = listCursor{shard: cursor.shard + 1}
		}
	}
	return out, nil
}

// History implements [leaseclient.Reader]. The cursor is the fencing token of the last entry on the
// previous page, which is a stable position because tokens only increase.
func (s *Store) History(ctx context.Context, r leaseclient.HistoryRequest) (*leaseclient.HistoryPage, error) {
	const op = "history"
	if err := r.Validate(); err != nil {
		return nil, err
	}
	below := uint64(leaseclient.MaxToken) + 1
	if r.Cursor != "" {
		n, err := strconv.ParseUint(r.Cursor, 10, 64)
		if err != nil || n == 0 || n > leaseclient.MaxToken || strconv.FormatUint(n, 10) != r.Cursor {
			return nil, &leaseclient.InvalidError{Field: "cursor", Reason: "is not a valid cursor for this lease history"}
		}
		below = n
	}
	limit := r.Limit
	if limit == 0 {
		limit = leaseclient.DefaultPage
	}
	key := r.Identity.LockKey()
	a, err := s.read(ctx, call{
		op: op, script: scripts.history, lockKey: key, identity: r.Identity, deadline: r.Deadline, success: "listed",
		args: func(*layout, int) []string {
			return append(identityArgs(r.Identity), strconv.Itoa(limit), strconv.FormatUint(below, 10))
		},
	})
	if err != nil {
		return nil, err
	}
	v := a.reader()
	hasMore := v.number() == 1
	out := &leaseclient.HistoryPage{Entries: []leaseclient.Ended{}, Now: a.now}
	for v.more() {
		e := leaseclient.Ended{Lease: v.record(), EndedAt: v.time(), EndedBy: v.text(), Reason: v.text(), Incident: v.text()}
		if e.Lease.LockKey != key || e.Lease.Identity != r.Identity {
			v.fail(errors.New("a Valkey script returned the lease history of a different key"))
		}
		out.Entries = append(out.Entries, e)
	}
	if v.err != nil {
		return nil, unavailable(op, v.err)
	}
	if hasMore && len(out.Entries) > 0 {
		out.Next = strconv.FormatUint(out.Entries[len(out.Entries)-1].Lease.Token, 10)
	}
	return out, nil
}

// InFlight implements [leaseclient.Invalidator].
func (s *Store) InFlight(ctx context.Context, id leaseclient.Identity, deadline time.Time) (int, error) {
	const op = "count in flight"
	if err := (leaseclient.InspectRequest{Identity: id, Deadline: deadline}).Validate(); err != nil {
		return 0, err
	}
	a, err := s.read(ctx, call{op: op, script: scripts.inflight, lockKey: id.LockKey(), identity: id, deadline: deadline, success: "counted"})
	if err != nil {
		return 0, err
	}
	v := a.reader()
	open := v.count()
	if v.err != nil {
		return 0, unavailable(op, v.err)
	}
	return open, nil
}
