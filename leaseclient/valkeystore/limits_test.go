package valkeystore

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// The tests of this file repeat the figures of the manual, so that a changed constant fails them.

// fill adds the members 1 to n to a hash and to the sorted set that orders it, all with one time.
// Both keys expire after a minute.
func (f *fixture) fill(t *testing.T, hash, order string, n int, at leaseclient.StoreTime) {
	t.Helper()
	f.raw(t, "EVAL", `for i = 1, tonumber(ARGV[1]) do
		redis.call('HSET', KEYS[1], i, 'x')
		redis.call('ZADD', KEYS[2], ARGV[2], i)
	end
	redis.call('PEXPIRE', KEYS[1], 60000)
	redis.call('PEXPIRE', KEYS[2], 60000)`, "2", hash, order, strconv.Itoa(n), strconv.FormatInt(int64(at), 10))
	t.Cleanup(func() { _ = f.admin.Do(context.Background(), f.admin.B().Unlink().Key(hash, order).Build()).Error() })
}

// size counts the fields of a hash.
func (f *fixture) size(t *testing.T, key string) int64 {
	t.Helper()
	n, err := f.raw(t, "HLEN", key).AsInt64()
	require.NoError(t, err)
	return n
}

func TestOutcomesAreKeptForAnHour(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "old", "young", "new")
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "old", "young")
	for name, age := range map[string]time.Duration{"old": time.Hour, "young": 59 * time.Minute} {
		f.raw(t, "ZADD", f.key(t, "doneq", id), strconv.FormatInt(int64(l.AcquiredAt.Add(-age)), 10), commit(name).ID)
	}
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "new")
	for name, want := range map[string]leaseclient.Outcome{"old": "", "young": leaseclient.OutcomeConfirmed} {
		if got, err := f.Outcome(t.Context(), l.LockKey, commit(name).ID); err != nil || got != want {
			t.Errorf("the %s outcome is %q, want %q: %v", name, got, want, err)
		}
	}
	if kept := leaseclient.StoreTime(f.keyExpiry(t, f.key(t, "done", id))).Sub(l.AcquiredAt); kept < time.Hour {
		t.Errorf("the outcomes of an idle lock expire after %v", kept)
	}
}

func TestLockKeepsItsLatest10000Outcomes(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	done := f.key(t, "done", id)
	f.begin(t, l, "last", "over")
	f.fill(t, done, f.key(t, "doneq", id), 9_999, l.AcquiredAt-1)
	for _, name := range []string{"last", "over"} {
		f.end(t, l, "", leaseclient.OutcomeConfirmed, name)
		got, err := f.Outcome(t.Context(), l.LockKey, commit(name).ID)
		if n := f.size(t, done); n != 10_000 || err != nil || got != leaseclient.OutcomeConfirmed {
			t.Errorf("%d outcomes are kept, and that of %s is %q: %v", n, name, got, err)
		}
	}
}

func TestQuarantineIsFullWith1000Writes(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.raw(t, "EVAL", "for i = 1, 999 do redis.call('HSET', KEYS[1], i, 'x') end", "1", f.key(t, "qtn", id))
	f.begin(t, l, "last")
	f.end(t, l, "", leaseclient.OutcomeQuarantined, "last")
	if _, err := f.Begin(t.Context(), beginRequest(l, commit("over"))); !errors.Is(err, leaseclient.ErrQuarantineFull) {
		t.Errorf("a write beside 1,000 quarantined ones: %v", err)
	}
}

// TestScopeKeepsItsLatest20000Memos: the documents in doubt of a database are the memos of one scope.
func TestScopeKeepsItsLatest20000Memos(t *testing.T) {
	t.Parallel()
	// The canonical form of an identity is a scope with the digest of that lock.
	f, id := newFixture(t), testIdentity("a")
	memos, now := f.key(t, "memo", id), f.acquire(t, id, "one").Now
	f.fill(t, memos, f.key(t, "memoq", id), 19_999, now.Add(time.Minute))
	for _, name := range []string{"last", "over"} {
		_, err := f.KeepMemo(t.Context(), id.Canonical(), name, "text", time.Hour)
		require.NoError(t, err)
		got, err := f.Memo(t.Context(), id.Canonical(), name)
		if n := f.size(t, memos); n != 20_000 || err != nil || got != "text" {
			t.Errorf("%d memos are kept, and %s is %q: %v", n, name, got, err)
		}
	}
}

func TestRecordIsReclaimedADayAfterItsLeaseEnds(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	want := func(what string, l leaseclient.Lease) {
		t.Helper()
		if after := leaseclient.StoreTime(s.keyExpiry(t, s.key(t, "lease", l.Identity))).Sub(l.ExpiresAt); after != 24*time.Hour {
			t.Errorf("%s: the record expires %v after the lease", what, after)
		}
	}
	l := s.acquire(t, testIdentity(uniqueKey()), "one").Lease
	want("acquired", l)
	// A renewal in the same millisecond would not show whether it sets the expiry.
	s.raw(t, "PEXPIRE", s.key(t, "lease", l.Identity), "3600000")
	r, err := s.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	want("renewed", r.Lease)
	want("adopted", s.adopt(t, s.granted(t, testIdentity(uniqueKey()), time.Minute)))
}

// offline opens a store that cannot connect. A valid request ends as unavailable.
func offline(t *testing.T) *Store {
	t.Helper()
	return openStore(t, "valkey://store.invalid:6379", func(o *Options) {
		o.Dial = func(context.Context, string) (net.Conn, error) { return nil, errors.New("there is no server") }
	})
}

func errorOf[T any](_ T, err error) error { return err }

func TestRequestAtALimitIsSentAndOneBeyondItIsRefused(t *testing.T) {
	t.Parallel()
	s, ctx, id := offline(t), t.Context(), testIdentity("a")
	l := (&fixture{}).phantom(id)
	ids := func(n int) (all []string) {
		for i := range n {
			all = append(all, strconv.Itoa(i))
		}
		return all
	}
	text := func(n int) string { return strings.Repeat("a", n) }
	claim := func(commits, attempts int) error {
		return errorOf(s.Claim(ctx, leaseclient.ClaimRequest{
			LockKey: l.LockKey, Mode: leaseclient.ClaimOwn, Claimer: settler, IDs: ids(commits), Attempts: ids(attempts), Deadline: soon(),
		}))
	}
	list := func(cursor string) error {
		return errorOf(s.List(ctx, leaseclient.ListRequest{
			By: leaseclient.ListByProgram, TenantID: id.TenantID, ProgramID: id.ProgramID, Cursor: cursor, Deadline: soon(),
		}))
	}
	history := func(cursor string) error {
		return errorOf(s.History(ctx, leaseclient.HistoryRequest{Identity: id, Cursor: cursor, Deadline: soon()}))
	}
	turn := func(claims ...string) error {
		return errorOf(s.ReportTurn(ctx, leaseclient.TurnReport{Identity: id, Claims: claims}))
	}
	// Each request is valid with the first number, and invalid with the second.
	for name, tc := range map[string]struct {
		valid, invalid int
		request        func(n int) error
	}{
		"commits": {256, 257, func(n int) error {
			r := beginRequest(l)
			for _, name := range ids(n) {
				r.Commits = append(r.Commits, commit(name))
			}
			return errorOf(s.Begin(ctx, r))
		}},
		"bytes of a target": {4096, 4097, func(n int) error {
			return errorOf(s.Begin(ctx, beginRequest(l, leaseclient.Commit{ID: "c", Kind: leaseclient.KindDocument, Target: text(n)})))
		}},
		"endings": {256, 257, func(n int) error {
			return s.End(ctx, l.LockKey, "", slices.Repeat([]leaseclient.Ending{{ID: "c", Outcome: leaseclient.OutcomeConfirmed}}, n))
		}},
		"claimed commits":        {256, 257, func(n int) error { return claim(n, 0) }},
		"attempts of a claim":    {2, 1, func(n int) error { return claim(2, n) }},
		"quarantined commits":    {256, 257, func(n int) error { return errorOf(s.Quarantined(ctx, l.LockKey, ids(n)...)) }},
		"dropped commits":        {256, 257, func(n int) error { return errorOf(s.Unquarantine(ctx, l.LockKey, ids(n)...)) }},
		"most shards":            {4096, 4097, func(n int) error { return errorOf(s.Init(ctx, InitOptions{Shards: n})) }},
		"fewest shards":          {1, -1, func(n int) error { return errorOf(s.Init(ctx, InitOptions{Shards: n})) }},
		"latest format":          {3, 4, func(n int) error { return errorOf(s.Init(ctx, InitOptions{Format: n})) }},
		"first format":           {1, -1, func(n int) error { return errorOf(s.Init(ctx, InitOptions{Format: n})) }},
		"most recovered shards":  {4096, 4097, func(n int) error { return errorOf(s.StartRecovery(ctx, n, 0)) }},
		"least recovered shards": {1, 0, func(n int) error { return errorOf(s.StartRecovery(ctx, n, 0)) }},
		"bytes of a memo":        {8191, 8192, func(n int) error { return errorOf(s.KeepMemo(ctx, "scope", "a", text(n), time.Hour)) }},
		"time of a memo":         {1e6, 1e6 - 1, func(n int) error { return errorOf(s.KeepMemo(ctx, "scope", "a", "b", time.Duration(n))) }},
		"bytes of a report":      {256<<10 - 1, 256 << 10, func(n int) error { return s.PutReport(ctx, "p", "a", text(n), time.Hour) }},
		"time of a report":       {1e6, 1e6 - 1, func(n int) error { return s.PutReport(ctx, "p", "a", "b", time.Duration(n)) }},
		"claimed turns":          {1280, 1281, func(n int) error { return turn(ids(n)...) }},
		"longest digest":         {64, 65, func(n int) error { return turn(text(n)) }},
		"shortest digest":        {1, 0, func(n int) error { return turn(text(n)) }},
		"last shard of a list":   {4095, 4096, func(n int) error { return list(strconv.Itoa(n) + ".") }},
		"first shard of a list":  {0, -1, func(n int) error { return list(strconv.Itoa(n) + ".") }},
		"last token of history":  {1<<53 - 1, 1 << 53, func(n int) error { return history(strconv.Itoa(n)) }},
		"first token of history": {1, 0, func(n int) error { return history(strconv.Itoa(n)) }},
	} {
		assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(tc.request(tc.valid)), "%s: %d", name, tc.valid)
		assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(tc.request(tc.invalid)), "%s: %d", name, tc.invalid)
	}
	for i, err := range []error{list("1"), list("x."), list("01."), list("1.x"), history("01"), history("x"), turn("xyz")} {
		assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(err), "malformed request %d", i)
	}
}

func TestPageOfAListingEndsAfter64Shards(t *testing.T) {
	t.Parallel()
	f := rawFixture(t)
	initStore(t, f.Store, 65)
	_, pages := f.collect(t, leaseclient.ListRequest{By: leaseclient.ListByProgram, TenantID: "tenant-main", ProgramID: "program-a"})
	assert.Equal(t, 2, pages)
}

func TestPauseAfterAConflictIsAQuarterToHalfASecond(t *testing.T) {
	t.Parallel()
	for range 100 {
		assert.InDelta(t, 375*time.Millisecond, conflictRetry(), float64(125*time.Millisecond))
	}
}
