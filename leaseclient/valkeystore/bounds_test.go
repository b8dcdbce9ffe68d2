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
		"claimed turns":          {256, 257, func(n int) error { return turn(ids(n)...) }},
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

func TestSmallestBoundsAreValidOptions(t *testing.T) {
	t.Parallel()
	_, err := Options{Bound: time.Millisecond, MaxEntries: 1, MaxBytes: 1, MaxQuarantined: 1}.withDefaults()
	assert.NoError(t, err)
}

func TestLastEpochGrantsLeasesAndIsRecovered(t *testing.T) {
	t.Parallel()
	f := rawFixture(t)
	_, err := f.Init(t.Context(), InitOptions{Shards: 1, Epoch: leaseclient.MaxEpoch})
	require.NoError(t, err)
	assert.EqualValues(t, leaseclient.MaxEpoch, f.acquire(t, testIdentity("a"), "one").Lease.Token>>leaseclient.EpochShift)
	recovery, err := f.StartRecovery(t.Context(), 1, 0)
	require.NoError(t, err)
	assert.NoError(t, recovery.Finish(t.Context(), leaseclient.MaxEpoch))
}

func TestIdleLocksAreBoundedForTheWholeNamespace(t *testing.T) {
	t.Parallel()
	r := &reserving{fixture: rawFixture(t, func(o *Options) { o.MaxIdleLocks = 4 })}
	_, err := r.Init(t.Context(), InitOptions{Shards: 2})
	require.NoError(t, err)
	for i := range 8 {
		r.job(t, inShard(t, i%2, 2, strconv.Itoa(i)+"-").TargetID)
	}
	counters, err := r.raw(t, "KEYS", "{"+r.ns+":*:fence:*").AsStrSlice()
	require.NoError(t, err)
	assert.Len(t, counters, 4)
}

func TestPageOfAListingEndsAfter64Shards(t *testing.T) {
	t.Parallel()
	f := rawFixture(t)
	initStore(t, f.Store, 65)
	_, pages := f.collect(t, leaseclient.ListRequest{By: leaseclient.ListByProgram, TenantID: "tenant-main", ProgramID: "program-a"})
	assert.Equal(t, 2, pages)
}

func TestLeasesThatExpireWithoutAReleaseLeaveTheClientsMemory(t *testing.T) {
	t.Parallel()
	var held heldLeases
	held.add("lasting", time.Hour, 0)
	for now := range time.Duration(1000) {
		held.add(now.String(), now+1, now)
	}
	assert.Less(t, len(held.ends), 10)
	assert.True(t, held.holds("lasting", 1000))
}

func TestPauseAfterAConflictIsAQuarterToHalfASecond(t *testing.T) {
	t.Parallel()
	for range 100 {
		assert.InDelta(t, 375*time.Millisecond, conflictRetry(), float64(125*time.Millisecond))
	}
}
