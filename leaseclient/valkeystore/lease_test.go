package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestAcquireGrantsAndKeepsTheWholeRecord(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	l := a.Lease
	if a.Replayed || a.Current != leaseclient.StateActive || l.Token != 1 || l.Identity != id || l.Owner != r.Owner {
		t.Fatalf("unexpected grant %+v", a)
	}
	if l.ExpiresAt != l.AcquiredAt.Add(30*time.Second) || l.RenewedAt != l.AcquiredAt || l.AcquiredAt != a.Now {
		t.Errorf("times %v %v %v now %v", l.AcquiredAt, l.RenewedAt, l.ExpiresAt, a.Now)
	}
	if l.TTLMillis != 30_000 || l.MaxLifetimeMillis != 3_600_000 || !reflect.DeepEqual(l.Metadata, r.Metadata) {
		t.Errorf("record %+v", l)
	}
	in, err := f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	require.NoError(t, err)
	if !reflect.DeepEqual(in.Lease, l) {
		t.Errorf("inspected %+v, want %+v", in.Lease, l)
	}
	if got := len(f.hash(t, f.key(t, "lease", id))); got != recordFields {
		t.Errorf("record has %d fields, want %d", got, recordFields)
	}
	pttl, err := f.raw(t, "PTTL", f.key(t, "lease", id)).AsInt64()
	if err != nil || pttl < 30_000 || pttl > 30_000+leaseRecordRetention.Milliseconds() {
		t.Errorf("physical TTL %d ms, %v", pttl, err)
	}
	if pttl, _ := f.raw(t, "PTTL", f.key(t, "fence", id)).AsInt64(); pttl != -1 {
		t.Errorf("the counter has a TTL of %d ms", pttl)
	}
}

func TestAcquireConflictChangesNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	f.acquire(t, id, "one")
	before := f.hash(t, f.key(t, "lease", id))
	r := acquireRequest(id, "two")
	_, err := f.Acquire(t.Context(), r)
	wantCode(t, err, leaseclient.CodeConflict)
	if ra := leaseclient.AsError(err).RetryAfter; ra <= 0 || ra > 500*time.Millisecond {
		t.Errorf("retry after %v", ra)
	}
	if got := f.hash(t, f.key(t, "lease", id)); !reflect.DeepEqual(got, before) {
		t.Errorf("record changed: %v", got)
	}
	if n := f.counter(t, id); n != 1 {
		t.Errorf("counter %d, want 1", n)
	}
	if strings.Contains(err.Error(), "prn_one") {
		t.Errorf("conflict names the owner: %v", err)
	}
}

func TestRequestMayBeRetriedAfterAConflict(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	held, r := f.acquire(t, id, "one").Lease, acquireRequest(id, "two")
	_, err := f.Acquire(t.Context(), r)
	wantCode(t, err, leaseclient.CodeConflict)
	f.release(t, held)
	if a, err := f.Acquire(t.Context(), r); err != nil || a.Replayed {
		t.Errorf("the same request for the free lock: %+v %v", a, err)
	}
}

func TestTokensGrowAndSurviveEveryEnd(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	var last uint64
	ids := map[string]bool{}
	for i := range 6 {
		a := f.acquire(t, id, fmt.Sprint("w", i))
		if a.Lease.Token <= last || ids[a.Lease.LeaseID] {
			t.Fatalf("token %d after %d, lease %s", a.Lease.Token, last, a.Lease.LeaseID)
		}
		last, ids[a.Lease.LeaseID] = a.Lease.Token, true
		switch i % 3 {
		case 0:
			f.release(t, a.Lease)
		case 1:
			f.expire(t, a.Lease)
		case 2: // reclaimed by the server
			f.raw(t, "DEL", f.key(t, "lease", id))
		}
	}
	if n := f.counter(t, id); n != last {
		t.Errorf("counter %d, want %d", n, last)
	}
}

func TestAcquireReplayReturnsTheFirstResult(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	first, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	renewed, err := f.Renew(t.Context(), renewRequest(first.Lease))
	require.NoError(t, err)
	again, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	if !again.Replayed || again.Current != leaseclient.StateActive || !reflect.DeepEqual(again.Lease, first.Lease) {
		t.Errorf("replay %+v, want %+v", again, first)
	}
	// The replay renewed nothing.
	in, err := f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	if err != nil || in.Lease.ExpiresAt != renewed.Lease.ExpiresAt {
		t.Errorf("after replay expires %v, want %v (%v)", in.Lease.ExpiresAt, renewed.Lease.ExpiresAt, err)
	}
	// A deadline that has passed does not hide a mutation that has happened.
	late := r
	late.Deadline = time.Now().Add(-time.Minute)
	if again, err := f.Acquire(t.Context(), late); err != nil || again.Lease.LeaseID != first.Lease.LeaseID {
		t.Errorf("late replay: %v", err)
	}
	other := r
	other.JobID = "job_2"
	_, err = f.Acquire(t.Context(), other)
	wantCode(t, err, leaseclient.CodeIdempotencyConflict)

	f.release(t, first.Lease)
	again, err = f.Acquire(t.Context(), r)
	if err != nil || again.Current != leaseclient.StateReleased || again.Lease.Token != first.Lease.Token {
		t.Fatalf("replay after release: %+v %v", again, err)
	}
	if f.exists(t, f.key(t, "lease", id)) {
		t.Error("a replay made a record")
	}
	// A successor is not touched by it either.
	second := f.acquire(t, id, "two")
	again, err = f.Acquire(t.Context(), r)
	if err != nil || again.Current != leaseclient.StateReleased {
		t.Fatalf("replay beside a successor: %+v %v", again, err)
	}
	if n := f.counter(t, id); n != second.Lease.Token {
		t.Errorf("counter %d, want %d", n, second.Lease.Token)
	}
}

func TestAcquireReplayProvesThatTheGrantIsOnDisk(t *testing.T) {
	t.Parallel()
	f := ownServer(t)
	id := testIdentity("a")
	// This server never says that its log is on disk.
	f.raw(t, "CONFIG", "SET", "appendfsync", "no")
	// Each has connections of its own, as after a connection was lost, and the
	// last of them is used twice.
	var stores []*Store
	for range 2 {
		s, err := Open(Options{URL: f.opts.URL, Namespace: f.ns})
		require.NoError(t, err)
		t.Cleanup(s.Close)
		require.NoError(t, s.Ready(t.Context()))
		stores = append(stores, s)
	}
	r := acquireRequest(id, "one")
	for i, s := range []*Store{f.Store, stores[0], stores[1], stores[1]} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := s.Acquire(ctx, r)
		cancel()
		if leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
			t.Fatalf("attempt %d on a server that does not write to disk: %v", i, err)
		}
		if f.counter(t, id) != 1 {
			t.Fatalf("attempt %d: counter %d", i, f.counter(t, id))
		}
	}
	key := f.shardKey(t, "idem:"+requestName("acquire", digestText(id.LockKey()), r.Owner.PrincipalID, r.RequestID), id)
	result, ends := f.hash(t, key), f.keyExpiry(t, key)
	f.raw(t, "CONFIG", "SET", "appendfsync", "always")
	a, err := stores[1].Acquire(t.Context(), r)
	if err != nil || !a.Replayed || a.Lease.Token != 1 || a.Lease.LeaseID != result["lease_id"] {
		t.Fatalf("once it does: %+v %v", a, err)
	}
	// The replay wrote, and nothing is different.
	if got := f.hash(t, key); !reflect.DeepEqual(got, result) || f.keyExpiry(t, key) != ends {
		t.Errorf("the first result is %v, was %v", got, result)
	}
}

func TestAcquireReplayOfAnExpiredLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	first, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	f.expire(t, first.Lease)
	again, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	require.True(t, again.Replayed, "again.Replayed is false: %+v", again)
	require.Equal(t, leaseclient.StateExpired, again.Current, "%+v", again)
	f.acquire(t, id, "two")
	again, err = f.Acquire(t.Context(), r)
	require.NoError(t, err, "%+v", again)
	require.Equal(t, leaseclient.StateExpired, again.Current, "%+v", again)
}

func TestConcurrentAcquiresHaveOneWinner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	const workers = 20
	for round := range 10 {
		var wg sync.WaitGroup
		var mu sync.Mutex
		var won []leaseclient.Lease
		for w := range workers {
			wg.Go(func() {
				a, err := f.Acquire(t.Context(), acquireRequest(id, fmt.Sprint("w", w)))
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					won = append(won, a.Lease)
				} else if leaseclient.CodeOf(err) != leaseclient.CodeConflict {
					t.Errorf("acquire: %v", err)
				}
			})
		}
		wg.Wait()
		if len(won) != 1 {
			t.Fatalf("round %d: %d winners", round, len(won))
		}
		if want := uint64(round + 1); won[0].Token != want || f.counter(t, id) != want {
			t.Fatalf("round %d: token %d, counter %d", round, won[0].Token, f.counter(t, id))
		}
		f.release(t, won[0])
	}
}

func TestRenewExtendsWithinTheLifetimeOnly(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	r.TTL, r.MaxLifetime = 20*time.Second, 25*time.Second
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	// Move the record into the past, so that the next renewal meets the limit.
	for _, name := range []string{"acquired_at", "renewed_at", "expires_at"} {
		f.raw(t, "HINCRBY", f.key(t, "lease", id), name, "-10000")
	}
	q := renewRequest(a.Lease)
	n, err := f.Renew(t.Context(), q)
	require.NoError(t, err)
	if n.Lease.ExpiresAt != a.Lease.AcquiredAt.Add(15*time.Second) || n.Lease.Token != a.Lease.Token || n.Lease.RenewedAt != n.Now {
		t.Errorf("renewed %+v", n.Lease)
	}
	again, err := f.Renew(t.Context(), q)
	if err != nil || !again.Replayed || again.Lease.ExpiresAt != n.Lease.ExpiresAt || again.Lease.RenewedAt != n.Lease.RenewedAt || again.Lease.LeaseID != n.Lease.LeaseID {
		t.Errorf("replay %+v %v", again, err)
	}
	other := q
	other.Token++
	_, err = f.Renew(t.Context(), other)
	wantCode(t, err, leaseclient.CodeIdempotencyConflict)

	results := f.shardKey(t, "rnw:"+a.Lease.LeaseID, id)
	before := len(f.hash(t, results))
	once := renewRequest(a.Lease)
	once.Once = true
	_, err = f.Renew(t.Context(), once)
	require.NoError(t, err)
	if n := len(f.hash(t, results)); n != before || n != 1 {
		t.Errorf("%d results are remembered, then %d", before, n)
	}
}

func TestRenewAndReleaseNeedEveryField(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	before := f.hash(t, f.key(t, "lease", id))
	for name, change := range map[string]func(*leaseclient.RenewRequest){
		"lease id":  func(r *leaseclient.RenewRequest) { r.LeaseID = "lease_000_other" },
		"principal": func(r *leaseclient.RenewRequest) { r.PrincipalID = "prn_two" },
		"instance":  func(r *leaseclient.RenewRequest) { r.InstanceID = "instance_two" },
		"token":     func(r *leaseclient.RenewRequest) { r.Token++ },
		"identity":  func(r *leaseclient.RenewRequest) { r.Identity = testIdentity("b") },
	} {
		r := renewRequest(a.Lease)
		change(&r)
		_, err := f.Renew(t.Context(), r)
		if leaseclient.CodeOf(err) != leaseclient.CodeLost {
			t.Errorf("renew with another %s: %v", name, err)
		}
		q := leaseclient.ReleaseRequest{
			Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: soon()}, Identity: r.Identity,
			LeaseID: r.LeaseID, PrincipalID: r.PrincipalID, InstanceID: r.InstanceID, Token: r.Token,
		}
		_, err = f.Release(t.Context(), q)
		if leaseclient.CodeOf(err) != leaseclient.CodeLost {
			t.Errorf("release with another %s: %v", name, err)
		}
	}
	if got := f.hash(t, f.key(t, "lease", id)); !reflect.DeepEqual(got, before) {
		t.Errorf("record changed: %v", got)
	}
}

func TestNothingRevivesAnExpiredLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.expire(t, a.Lease)
	_, err := f.Renew(t.Context(), renewRequest(a.Lease))
	wantCode(t, err, leaseclient.CodeLost)
	_, err = f.Release(t.Context(), releaseRequest(a.Lease))
	wantCode(t, err, leaseclient.CodeLost)
	in, err := f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	if err != nil || in.Lease.State != leaseclient.StateExpired {
		t.Fatalf("inspect: %+v %v", in, err)
	}
	b := f.acquire(t, id, "two")
	_, err = f.Release(t.Context(), releaseRequest(a.Lease))
	wantCode(t, err, leaseclient.CodeLost)
	_, err = f.Renew(t.Context(), renewRequest(a.Lease))
	wantCode(t, err, leaseclient.CodeLost)
	in, err = f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	if err != nil || in.Lease.LeaseID != b.Lease.LeaseID || in.Lease.State != leaseclient.StateActive {
		t.Fatalf("successor: %+v %v", in, err)
	}
}

func TestReleaseKeepsTheLeaseRecord(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	r := releaseRequest(a.Lease)
	first, err := f.Release(t.Context(), r)
	require.NoError(t, err)
	require.Equal(t, leaseclient.StateReleased, first.Lease.State, "%+v", first)
	require.False(t, first.Replayed, "first.Replayed is true: %+v", first)
	if f.exists(t, f.key(t, "lease", id)) {
		t.Error("the record is still there")
	}
	row := strings.Fields(f.hash(t, f.shardKey(t, "lid:"+a.Lease.LeaseID, id))["row"])
	require.Contains(t, row, a.Lease.LeaseID, "the evidence")
	assert.Equal(t, strconv.FormatInt(int64(first.Now), 10), row[4], "the end in the evidence")
	if n, _ := f.raw(t, "LLEN", f.key(t, "hist", id)).AsInt64(); n != 1 {
		t.Errorf("history has %d entries", n)
	}
	b := f.acquire(t, id, "two")
	again, err := f.Release(t.Context(), r)
	if err != nil || !again.Replayed || again.Lease.LeaseID != a.Lease.LeaseID {
		t.Fatalf("replay %+v %v", again, err)
	}
	if got := f.hash(t, f.key(t, "lease", id))["lease_id"]; got != b.Lease.LeaseID {
		t.Errorf("replayed release touched the successor: %s", got)
	}
}

// keyExpiry returns when a key leaves the server by itself.
func (f *fixture) keyExpiry(t testing.TB, key string) int64 {
	t.Helper()
	at, err := f.raw(t, "PEXPIRETIME", key).AsInt64()
	if err != nil || at < 0 {
		t.Fatalf("%s ends at %d, %v", key, at, err)
	}
	return at
}

func TestLeaseRecordOutlivesEveryResultThatRefersToIt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	idem := func(op, principal, request string) string {
		return f.shardKey(t, "idem:"+requestName(op, digestText(id.LockKey()), principal, request), id)
	}
	r := acquireRequest(id, "one")
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	evidence := f.shardKey(t, "lid:"+a.Lease.LeaseID, id)
	check := func(what, result string) {
		t.Helper()
		if lid, res := f.keyExpiry(t, evidence), f.keyExpiry(t, result); lid < res {
			t.Errorf("%s: the evidence ends %v before the result", what, time.Duration(res-lid)*time.Millisecond)
		}
	}
	check("acquired", idem("acquire", r.Owner.PrincipalID, r.RequestID))
	_, err = f.Renew(t.Context(), renewRequest(a.Lease))
	require.NoError(t, err)
	check("renewed", f.shardKey(t, "rnw:"+a.Lease.LeaseID, id))
	long := f.keyExpiry(t, evidence) + 1_000_000
	f.raw(t, "PEXPIREAT", evidence, strconv.FormatInt(long, 10))
	_, err = f.Renew(t.Context(), renewRequest(a.Lease))
	require.NoError(t, err)
	if got := f.keyExpiry(t, evidence); got != long {
		t.Errorf("a renewal moved the end of the evidence from %d to %d", long, got)
	}
	// As if most of the lease's life had passed.
	f.raw(t, "PEXPIRE", evidence, "60000")
	q := releaseRequest(a.Lease)
	_, err = f.Release(t.Context(), q)
	require.NoError(t, err)
	check("released", idem("release", q.PrincipalID, q.RequestID))
}

func TestRecreatedLeaseRecordExpires(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	for name, end := range map[string]func(l leaseclient.Lease){
		"expired":  func(l leaseclient.Lease) { f.expire(t, l); f.release(t, f.acquire(t, id, "two").Lease) },
		"released": func(l leaseclient.Lease) { f.release(t, l) },
	} {
		a := f.acquire(t, id, "one")
		evidence := f.shardKey(t, "lid:"+a.Lease.LeaseID, id)
		f.raw(t, "DEL", evidence)
		end(a.Lease)
		if got := f.recordState(t, a.Lease); got != name {
			t.Errorf("%s: evidence of state %q", name, got)
		}
		f.keyExpiry(t, evidence)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	for range 105 {
		f.release(t, f.acquire(t, id, "one").Lease)
	}
	if n, _ := f.raw(t, "LLEN", f.key(t, "hist", id)).AsInt64(); n != 100 {
		t.Errorf("history has %d entries, want 100", n)
	}
}

func TestScriptEnforcesTheDeadline(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	r.Deadline = time.Now().Add(-time.Millisecond)
	_, err := f.Acquire(t.Context(), r)
	wantCode(t, err, leaseclient.CodeDeadlineExceeded)
	if f.counter(t, id) != 0 {
		t.Error("the counter moved")
	}
	_, err = f.Acquire(cancelledContext(), acquireRequest(id, "one"))
	wantCode(t, err, leaseclient.CodeDeadlineExceeded)
	a := f.acquire(t, id, "one")
	q := renewRequest(a.Lease)
	q.Deadline = time.Now().Add(-time.Second)
	_, err = f.Renew(t.Context(), q)
	wantCode(t, err, leaseclient.CodeDeadlineExceeded)
	late := releaseRequest(a.Lease)
	late.Deadline = q.Deadline
	_, err = f.Release(t.Context(), late)
	wantCode(t, err, leaseclient.CodeDeadlineExceeded)
}

func TestLostReplyIsUnknownAndTheRequestIDResolvesIt(t *testing.T) {
	t.Parallel()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	link := leasetest.NewLink(t, addrOf(t, raw))
	f := newFixture(t, func(o *Options) { o.URL = strings.Replace(raw, addrOf(t, raw), link.Addr(), 1) })
	id := testIdentity("a")
	for i := range 5 {
		r := acquireRequest(id, "one")
		// The connections stand; only the answer of this call gets lost.
		require.NoError(t, f.Ready(t.Context()))
		link.DropReplies(true)
		_, err := f.Acquire(t.Context(), r)
		link.DropReplies(false)
		if code := leaseclient.CodeOf(err); code != leaseclient.CodeOutcomeUnknown {
			// A new dedicated connection is lost in its handshake, so nothing has run.
			if code != leaseclient.CodeUnavailable || f.counter(t, id) != uint64(i) {
				t.Fatalf("round %d: %v", i, err)
			}
		}
		a, err := f.Acquire(t.Context(), r)
		require.NoError(t, err)
		if want := uint64(i + 1); a.Lease.Token != want || f.counter(t, id) != want {
			t.Fatalf("round %d: token %d, counter %d", i, a.Lease.Token, f.counter(t, id))
		}
		b, err := f.Acquire(t.Context(), r)
		if err != nil || b.Lease.LeaseID != a.Lease.LeaseID || b.Lease.Token != a.Lease.Token {
			t.Fatalf("round %d: %+v %v", i, b, err)
		}
		f.release(t, a.Lease)
	}
}

func TestUnreachableStore(t *testing.T) {
	t.Parallel()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	link := leasetest.NewLink(t, addrOf(t, raw))
	f := newFixture(t, func(o *Options) {
		o.URL = strings.Replace(raw, addrOf(t, raw), link.Addr(), 1)
		o.CallTimeout = 2 * time.Second
	})
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	link.SetDown(true)
	_, err := f.Acquire(t.Context(), acquireRequest(id, "two"))
	if c := leaseclient.CodeOf(err); c != leaseclient.CodeUnavailable && c != leaseclient.CodeOutcomeUnknown {
		t.Fatalf("acquire while down: %v", err)
	}
	for _, text := range []string{leaseclient.AsError(err).Public()} {
		if strings.Contains(text, "127.0.0.1") || strings.Contains(text, "dial") {
			t.Errorf("public text shows the backend: %s", text)
		}
	}
	if err := f.Ready(t.Context()); err == nil {
		t.Error("ready while down")
	}
	link.SetDown(false)
	r := renewRequest(a.Lease)
	_, err = resolve(t.Context(), func() (leaseclient.Lease, error) { _, err := f.Renew(t.Context(), r); return a.Lease, err })
	require.NoError(t, err, "renew after the link came back")
	// An address where nothing listens is refused before anything was sent.
	o := Options{URL: "valkey://127.0.0.1:1", Namespace: f.ns}
	s, err := Open(o)
	require.NoError(t, err)
	defer s.Close()
	_, err = s.Acquire(t.Context(), acquireRequest(id, "two"))
	wantCode(t, err, leaseclient.CodeUnavailable)
}

func TestNamespaceMustExistAndBeReady(t *testing.T) {
	t.Parallel()
	f := rawFixture(t)
	id := testIdentity("a")
	_, err := f.Acquire(t.Context(), acquireRequest(id, "one"))
	wantCode(t, err, leaseclient.CodeUnavailable)
	made, err := f.Init(t.Context(), InitOptions{Shards: 4})
	if err != nil || !made {
		t.Fatalf("init: %v %v", made, err)
	}
	made, err = f.Init(t.Context(), InitOptions{Shards: 4})
	if err != nil || made {
		t.Fatalf("init again: %v %v", made, err)
	}
	_, err = f.Init(t.Context(), InitOptions{Shards: 8})
	if !errors.Is(err, ErrInitConflict) {
		t.Fatalf("init with other settings: %v", err)
	}
	a := f.acquire(t, id, "one")
	marker := f.shardKey(t, "marker", id)
	whole := f.hash(t, marker)
	for name, change := range map[string]func(){
		"recovering": func() { f.raw(t, "HSET", marker, "phase", "recovering") },
		"version":    func() { f.raw(t, "HSET", marker, "version", "9") },
		"no epoch":   func() { f.raw(t, "HDEL", marker, "epoch") },
		"gone":       func() { f.raw(t, "DEL", marker) },
		"wrong type": func() { f.raw(t, "DEL", marker); f.raw(t, "SET", marker, "x") },
	} {
		change()
		if _, err := f.Renew(t.Context(), renewRequest(a.Lease)); leaseclient.CodeOf(err) != leaseclient.CodeUnavailable {
			t.Errorf("renew with marker %s: %v", name, err)
		}
		if _, err := f.Acquire(t.Context(), acquireRequest(testIdentity("a"), "two")); leaseclient.CodeOf(err) != leaseclient.CodeUnavailable {
			t.Errorf("acquire with marker %s: %v", name, err)
		}
		f.raw(t, "DEL", marker)
		for k, v := range whole {
			f.raw(t, "HSET", marker, k, v)
		}
	}
	_, err = f.Renew(t.Context(), renewRequest(a.Lease))
	assert.NoError(t, err, "renew after the marker is whole again")
}

func TestInitCompletesAPartlyCreatedNamespace(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	gen := f.hash(t, fmt.Sprintf("{%s:s3}:marker", f.ns))["generation"]
	f.raw(t, "DEL", fmt.Sprintf("{%s:s0}:marker", f.ns), fmt.Sprintf("{%s:s0}:marker", f.ns))
	f.invalidateLayout(nil)
	_, err := f.Acquire(t.Context(), acquireRequest(id, "one"))
	wantCode(t, err, leaseclient.CodeUnavailable)
	if made, err := f.Init(t.Context(), InitOptions{Shards: 4}); err != nil || !made {
		t.Fatalf("init: %v %v", made, err)
	}
	if got := f.hash(t, fmt.Sprintf("{%s:s0}:marker", f.ns))["generation"]; got != gen {
		t.Errorf("generation %s, want %s", got, gen)
	}
	f.acquire(t, id, "one")
}

func TestTokenCeilingAndEpochs(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.release(t, a.Lease)
	f.raw(t, "HSET", f.key(t, "fence", id), "token", strconv.FormatUint(leaseclient.MaxToken-1, 10))
	a = f.acquire(t, id, "one")
	if a.Lease.Token != leaseclient.MaxToken {
		t.Fatalf("token %d, want the last one", a.Lease.Token)
	}
	f.release(t, a.Lease)
	_, err := f.Acquire(t.Context(), acquireRequest(id, "one"))
	if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, ErrExhausted) {
		t.Fatalf("at the ceiling: %v", err)
	}
	if f.counter(t, id) != leaseclient.MaxToken {
		t.Error("the counter moved past the ceiling")
	}

	g := rawFixture(t)
	_, err = g.Init(t.Context(), InitOptions{Shards: 4, Epoch: 3})
	require.NoError(t, err)
	if got := g.acquire(t, id, "one").Lease.Token; got != 3<<leaseclient.EpochShift+1 {
		t.Errorf("token %d in epoch 3", got)
	}
}

func TestPolicyBoundsTimes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for name, change := range map[string]func(*leaseclient.AcquireRequest){
		"too short":       func(r *leaseclient.AcquireRequest) { r.TTL = time.Second },
		"too long":        func(r *leaseclient.AcquireRequest) { r.TTL = 301 * time.Second },
		"lifetime":        func(r *leaseclient.AcquireRequest) { r.MaxLifetime = 25 * time.Hour },
		"no deadline":     func(r *leaseclient.AcquireRequest) { r.Deadline = time.Time{} },
		"no request id":   func(r *leaseclient.AcquireRequest) { r.RequestID = "" },
		"raw identity":    func(r *leaseclient.AcquireRequest) { r.Identity.TargetID = "Upper" },
		"secret metadata": func(r *leaseclient.AcquireRequest) { r.Metadata = map[string]any{"api_key": "x"} },
	} {
		r := acquireRequest(testIdentity("a"), "one")
		change(&r)
		_, err := f.Acquire(t.Context(), r)
		assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(err), "%s: %v", name, err)
	}
}

func TestTimesAreWholeMilliseconds(t *testing.T) {
	t.Parallel()
	p := leaseclient.DefaultTimePolicy()
	p.MinTTL = 0
	f := newFixture(t, func(o *Options) { o.Policy = p })
	id := testIdentity("a")
	for name, change := range map[string]func(*leaseclient.AcquireRequest){
		"ttl":               func(r *leaseclient.AcquireRequest) { r.TTL = time.Millisecond - 1 },
		"ttl and lifetime":  func(r *leaseclient.AcquireRequest) { r.TTL, r.MaxLifetime = time.Microsecond, time.Microsecond },
		"negative ttl":      func(r *leaseclient.AcquireRequest) { r.TTL = -1 },
		"negative lifetime": func(r *leaseclient.AcquireRequest) { r.MaxLifetime = -1 },
	} {
		r := acquireRequest(id, "one")
		change(&r)
		_, err := f.Acquire(t.Context(), r)
		assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(err), "%s: %v", name, err)
		if f.exists(t, f.key(t, "lease", id)) || f.counter(t, id) != 0 {
			t.Fatalf("%s: something was written", name)
		}
	}
	r := acquireRequest(id, "one")
	r.TTL, r.MaxLifetime = 2*time.Millisecond-1, 2*time.Millisecond-1
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	assert.Equal(t, int64(1), a.Lease.TTLMillis, "%+v", a.Lease)
	assert.Equal(t, int64(1), a.Lease.MaxLifetimeMillis, "%+v", a.Lease)
	assert.Equal(t, a.Lease.AcquiredAt+1, a.Lease.ExpiresAt, "%+v", a.Lease)
	_, err = f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	assert.NoError(t, err, "inspect")
	if f.exists(t, f.shardKey(t, "corrupt", id)) {
		t.Error("listed as corrupt")
	}
}

// recordFields is how many values a record has on the wire.
const recordFields = 26

// wireFields reads the order of fields out of the library of scripts.
func wireFields(t *testing.T) []string {
	t.Helper()
	b, err := os.ReadFile("scripts/lib/values.lua")
	require.NoError(t, err)
	m := regexp.MustCompile(`(?s)local FIELDS = \{(.*?)\}`).FindSubmatch(b)
	if m == nil {
		t.Fatal("the library has no FIELDS")
	}
	var out []string
	for _, q := range regexp.MustCompile(`'([a-z_]+)'`).FindAllSubmatch(m[1], -1) {
		out = append(out, string(q[1]))
	}
	if len(out) != recordFields {
		t.Fatalf("the library names %d fields, a record has %d", len(out), recordFields)
	}
	return out
}

func TestCallsEndWithTheirContext(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Nanosecond)
	defer cancel()
	<-ctx.Done()
	_, err := f.Renew(ctx, renewRequest(f.acquire(t, testIdentity("a"), "one").Lease))
	wantCode(t, err, leaseclient.CodeDeadlineExceeded)
}

// blockServer occupies every dedicated connection until the returned function is
// called: acquisitions whose answers do not come.
func blockServer(t *testing.T, f *fixture) func() {
	t.Helper()
	f.raw(t, "CLIENT", "PAUSE", "60000", "WRITE")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for i := range maxDedicated {
		wg.Go(func() { _, _ = f.Acquire(ctx, acquireRequest(testIdentity(fmt.Sprint("busy", i)), "one")) })
	}
	leasetest.Eventually(t, "all connections are occupied", func() bool {
		info, err := f.raw(t, "INFO", "clients").ToString()
		require.NoError(t, err)
		return strings.Contains(info, fmt.Sprintf("\nblocked_clients:%d\r", maxDedicated))
	})
	return func() {
		cancel()
		wg.Wait()
		f.raw(t, "CLIENT", "UNPAUSE")
	}
}

func TestAcquireWaitsForAConnectionOnlyAsLongAsItMay(t *testing.T) {
	t.Parallel()
	f := ownServer(t)
	id := testIdentity("a")
	free := blockServer(t, f)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := f.Acquire(ctx, acquireRequest(id, "one"))
	blocked, _ := f.raw(t, "INFO", "clients").ToString()
	free()
	// Nothing was sent, so nothing is unknown.
	wantCode(t, err, leaseclient.CodeDeadlineExceeded)
	if strings.Contains(blocked, "\nblocked_clients:0\r") {
		t.Error("it has waited until the connections were free")
	}
	if f.counter(t, id) != 0 {
		t.Error("something was granted")
	}
	f.acquire(t, id, "one")
}

func TestClassOutsideTheListOfAProgramIsRefused(t *testing.T) {
	t.Parallel()
	f := newFixture(t, func(o *Options) { o.Classes = []string{"default", "nightly"} })
	id := testIdentity("a")
	for class, code := range map[string]leaseclient.Code{"default": "", "nightly": "", "other": leaseclient.CodeInvalid} {
		id.OperationClass = class
		_, err := f.Acquire(t.Context(), acquireRequest(id, "one"))
		assert.Equal(t, code == "", err == nil, "%s: %v", class, err)
		if err != nil {
			assert.Equal(t, code, leaseclient.CodeOf(err), "%s: %v", class, err)
		}
	}
}

func TestRequestCancelledInFlightIsUnknown(t *testing.T) {
	t.Parallel()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	link := leasetest.NewLink(t, addrOf(t, raw))
	f := newFixture(t, func(o *Options) { o.URL = strings.Replace(raw, addrOf(t, raw), link.Addr(), 1) })
	l := f.acquire(t, testIdentity("a"), "one").Lease
	link.DropRequests(l.LeaseID)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		select {
		case <-link.DroppedRequests():
			cancel()
		case <-ctx.Done():
		}
	}()
	_, err := f.Renew(ctx, renewRequest(l))
	// Close would wait for the connection that has lost the request.
	link.SetDown(true)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	assert.ErrorIs(t, err, context.Canceled, "the renewal has waited for its deadline")
}

// TestErrorInsideAScriptIsUnknown: the script may have written before, although the error has the
// class of a refusal.
func TestErrorInsideAScriptIsUnknown(t *testing.T) {
	t.Parallel()
	f := rawFixture(t)
	res := f.admin.Do(t.Context(), f.admin.B().Eval().Script("error({err = 'TRYAGAIN later'})").Numkeys(0).Build())
	_, err := f.decode(call{op: "test"}, res, f.markSend())
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
}
