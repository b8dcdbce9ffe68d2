package valkeystore

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// commit is a small publish.
func commit(id string) leaseclient.Commit {
	return leaseclient.Commit{ID: "commit_" + id, Kind: leaseclient.KindPublish, Target: "ex key with spaces", Effect: []byte("effect \x00 of " + id)}
}

// beginRequest presents a lease.
func beginRequest(l leaseclient.Lease, commits ...leaseclient.Commit) leaseclient.BeginRequest {
	return leaseclient.BeginRequest{Ref: l.Ref(), Deadline: soon(), Commits: commits}
}

// begin expects acceptance.
func (f *fixture) begin(t testing.TB, l leaseclient.Lease, ids ...string) *leaseclient.Begun {
	t.Helper()
	var cs []leaseclient.Commit
	for _, id := range ids {
		cs = append(cs, commit(id))
	}
	b, err := f.Begin(t.Context(), beginRequest(l, cs...))
	require.NoError(t, err, "begin %v", ids)
	return b
}

// end expects success.
func (f *fixture) end(t testing.TB, l leaseclient.Lease, claimer string, outcome leaseclient.Outcome, ids ...string) {
	t.Helper()
	var es []leaseclient.Ending
	for _, id := range ids {
		es = append(es, leaseclient.Ending{ID: "commit_" + id, Outcome: outcome})
	}
	require.NoError(t, f.End(t.Context(), l.LockKey, claimer, es), "end %v", ids)
}

// claim asks for entries of a lease's lock.
func (f *fixture) claim(t testing.TB, l leaseclient.Lease, mode leaseclient.ClaimMode, claimer string, token uint64, ids ...string) *leaseclient.Claimed {
	t.Helper()
	var cs []string
	for _, id := range ids {
		cs = append(cs, "commit_"+id)
	}
	c, err := f.Claim(t.Context(), leaseclient.ClaimRequest{
		LockKey: l.LockKey, Mode: mode, Claimer: claimer, Token: token, IDs: cs, Deadline: soon(),
	})
	require.NoError(t, err, "claim")
	return c
}

// logged returns what the log of a lock holds, in order.
func (f *fixture) logged(t testing.TB, id leaseclient.Identity) []string {
	t.Helper()
	v, err := f.raw(t, "ZRANGE", f.key(t, "logq", id), "0", "-1").AsStrSlice()
	require.NoError(t, err)
	return v
}

// age moves the not_after of every entry into the past.
func (f *fixture) age(t testing.TB, id leaseclient.Identity) {
	t.Helper()
	for cid, meta := range f.hash(t, f.key(t, "logm", id)) {
		p := strings.SplitN(meta, " ", 13)
		for _, i := range []int{3, 4} {
			n, err := strconv.ParseInt(p[i], 10, 64)
			require.NoError(t, err)
			p[i] = strconv.FormatInt(n-10_000, 10)
		}
		f.raw(t, "HSET", f.key(t, "logm", id), cid, strings.Join(p, " "))
	}
	f.raw(t, "ZADD", f.shardKey(t, "unsettled", id), "XX", "1", digestText(id.LockKey()))
}

func TestNothingIsAcceptedWhileLostCommitsMayBeInFlight(t *testing.T) {
	t.Parallel()
	const bound = 3 * time.Second
	f := newFixture(t, func(o *Options) { o.Bound = bound })
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	now, err := f.raw(t, "TIME").AsIntSlice()
	require.NoError(t, err)
	// The server started anew a moment ago; the end of the quiet time is compared
	// with its own clock.
	changed := leaseclient.StoreTime(now[0]*1000 + now[1]/1000)
	for shard := range 4 {
		f.raw(t, "HSET", f.keys.marker(shard), "changed_at", strconv.FormatInt(int64(changed), 10))
	}
	r := beginRequest(a.Lease, commit("early"))
	r.Deadline = time.UnixMilli(int64(changed)).Add(bound / 2)
	if _, err := f.Begin(t.Context(), r); leaseclient.CodeOf(err) != leaseclient.CodeDeadlineExceeded {
		t.Errorf("begin in the quiet time: %v", err)
	}
	if b := f.begin(t, a.Lease, "later"); b.Commits[0].AcceptedAt < changed.Add(bound) {
		t.Errorf("accepted %v after the change", time.Duration(b.Commits[0].AcceptedAt-changed)*time.Millisecond)
	}
	if got := f.logged(t, id); !reflect.DeepEqual(got, []string{"commit_later"}) {
		t.Errorf("log %v", got)
	}
}

func TestBeginAcceptsAndLogsThePayload(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	b := f.begin(t, a.Lease, "1", "2")
	for i, c := range b.Commits {
		if c.Seq != uint64(i+1) || c.AcceptedAt != b.Now || c.NotAfter != b.Now.Add(5*time.Second) || c.ExpiresAt != a.Lease.ExpiresAt || c.Repeated || c.Prior != "" {
			t.Errorf("commit %d: %+v", i, c)
		}
	}
	fence := f.hash(t, f.key(t, "fence", id))
	if fence["hwm"] != "1" || fence["hwm_lease"] != a.Lease.LeaseID || fence["seq"] != "2" {
		t.Errorf("fence %v", fence)
	}
	if got := f.logged(t, id); !reflect.DeepEqual(got, []string{"commit_1", "commit_2"}) {
		t.Errorf("log %v", got)
	}
	f.age(t, id)
	c := f.claim(t, a.Lease, leaseclient.ClaimOwn, "me", 0, "1", "2")
	if len(c.Entries) != 2 {
		t.Fatalf("claimed %+v", c)
	}
	e := c.Entries[0]
	if e.ID != "commit_1" || string(e.Effect) != string(commit("1").Effect) || e.Target != commit("1").Target || e.Kind != leaseclient.KindPublish ||
		e.Identity != id || e.Token != 1 || e.LeaseID != a.Lease.LeaseID || e.ExecutionID != "execution_1" || e.TraceID != "trace_1" || e.ExpiresAt != a.Lease.ExpiresAt {
		t.Errorf("entry %+v", e)
	}
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "1", "2")
	if got := f.logged(t, id); len(got) != 0 {
		t.Errorf("log %v", got)
	}
	if f.hash(t, f.key(t, "fence", id))["log_bytes"] != "0" || f.exists(t, f.key(t, "loge", id)) || f.exists(t, f.key(t, "logm", id)) {
		t.Error("something is left of the log")
	}
	if n, _ := f.raw(t, "ZCARD", f.shardKey(t, "unsettled", id)).AsInt64(); n != 0 {
		t.Error("the lock is still listed as unsettled")
	}
}

func TestBeginNeedsTheExactActiveLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	for name, change := range map[string]func(*leaseclient.Ref){
		"lease id":  func(r *leaseclient.Ref) { r.LeaseID = "lease_000_other" },
		"principal": func(r *leaseclient.Ref) { r.OwnerPrincipalID = "prn_two" },
		"token":     func(r *leaseclient.Ref) { r.Token = 2 },
		"identity":  func(r *leaseclient.Ref) { r.Identity = testIdentity("b"); r.LockKey = r.Identity.LockKey() },
	} {
		r := beginRequest(a.Lease, commit(name[:2]))
		change(&r.Ref)
		_, err := f.Begin(t.Context(), r)
		assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err), "%s: %v", name, err)
	}
	r := beginRequest(a.Lease, commit("x"))
	r.Ref.LockKey = testIdentity("b").LockKey()
	if _, err := f.Begin(t.Context(), r); leaseclient.CodeOf(err) != leaseclient.CodeInvalid {
		t.Errorf("foreign lock key: %v", err)
	}
	f.expire(t, a.Lease)
	_, err := f.Begin(t.Context(), beginRequest(a.Lease, commit("x")))
	wantCode(t, err, leaseclient.CodeLost)
	b := f.acquire(t, id, "two")
	_, err = f.Begin(t.Context(), beginRequest(a.Lease, commit("x")))
	wantCode(t, err, leaseclient.CodeLost)
	f.begin(t, b.Lease, "y")
	_, err = f.Begin(t.Context(), beginRequest(a.Lease, commit("x")))
	wantCode(t, err, leaseclient.CodeLost)
	if got := f.logged(t, id); !reflect.DeepEqual(got, []string{"commit_y"}) {
		t.Errorf("log %v", got)
	}
	f.release(t, b.Lease)
	_, err = f.Begin(t.Context(), beginRequest(b.Lease, commit("z")))
	wantCode(t, err, leaseclient.CodeLost)
}

func TestBeginIsIdempotentByCommitID(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	first := f.begin(t, a.Lease, "1", "2")
	again := f.begin(t, a.Lease, "1", "2")
	for i := range first.Commits {
		x, y := first.Commits[i], again.Commits[i]
		if !y.Repeated || x.Seq != y.Seq || x.AcceptedAt != y.AcceptedAt || x.NotAfter != y.NotAfter {
			t.Errorf("repeated %+v, want %+v", y, x)
		}
	}
	if got := f.logged(t, id); len(got) != 2 {
		t.Errorf("log %v", got)
	}
	other := commit("1")
	other.Effect = []byte("something else")
	_, err := f.Begin(t.Context(), beginRequest(a.Lease, other))
	wantCode(t, err, leaseclient.CodeIdempotencyConflict)

	// After its lease is gone it is still accepted, since it was.
	f.expire(t, a.Lease)
	b := f.begin(t, a.Lease, "1")
	assert.True(t, b.Commits[0].Repeated, "b.Commits[0].Repeated is false: %+v", b.Commits[0])
	_, err = f.Begin(t.Context(), beginRequest(a.Lease, commit("1"), commit("3")))
	wantCode(t, err, leaseclient.CodeLost)
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "1")
	f.end(t, a.Lease, "", leaseclient.OutcomeCancelled, "2")
	c := f.acquire(t, id, "two")
	b = f.begin(t, c.Lease, "1", "2")
	if b.Commits[0].Prior != leaseclient.OutcomeConfirmed || b.Commits[1].Prior != "" || b.Commits[1].Repeated {
		t.Errorf("prior %+v", b.Commits)
	}
}

func TestFormerHolderCannotReuseItsSuccessorsEntry(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.release(t, a.Lease)
	b := f.acquire(t, id, "two")
	f.begin(t, b.Lease, "shared")
	_, err := f.Begin(t.Context(), beginRequest(a.Lease, commit("shared")))
	wantCode(t, err, leaseclient.CodeLost)
}

func TestSuccessorBeginsOnlyWhenThePredecessorIsSettled(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1", "2", "3")
	f.release(t, a.Lease)
	b := f.acquire(t, id, "two")
	_, err := f.Begin(t.Context(), beginRequest(b.Lease, commit("4")))
	u, ok := errors.AsType[*leaseclient.UnsettledError](err)
	if !ok || u.Count != 3 || u.Wait <= 0 || u.Wait > 5*time.Second {
		t.Fatalf("begin over unsettled: %v %+v", err, u)
	}
	// Nobody takes them before their time.
	c := f.claim(t, b.Lease, leaseclient.ClaimBefore, "x", b.Lease.Token)
	if len(c.Entries) != 0 || c.Settled || c.Wait <= 0 {
		t.Fatalf("claimed too early: %+v", c)
	}
	f.age(t, id)
	c = f.claim(t, b.Lease, leaseclient.ClaimBefore, "x", b.Lease.Token)
	var got []string
	for _, e := range c.Entries {
		got = append(got, e.ID)
	}
	if !reflect.DeepEqual(got, []string{"commit_1", "commit_2", "commit_3"}) {
		t.Fatalf("claimed %v", got)
	}
	// A claim keeps others away, and only its holder ends under it.
	if c := f.claim(t, b.Lease, leaseclient.ClaimSweep, "y", 0); len(c.Entries) != 0 || c.Wait <= 0 {
		t.Fatalf("two claims: %+v", c)
	}
	err = f.End(t.Context(), b.Lease.LockKey, "y", []leaseclient.Ending{{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed}})
	wantCode(t, err, leaseclient.CodeLost)
	f.end(t, b.Lease, "x", leaseclient.OutcomeConfirmed, "1", "2")
	if _, err := f.Begin(t.Context(), beginRequest(b.Lease, commit("4"))); err == nil {
		t.Fatal("began while one entry is left")
	}
	f.end(t, b.Lease, "x", leaseclient.OutcomeQuarantined, "3")
	if f.hash(t, f.key(t, "qtn", id))["commit_3"] == "" || f.hash(t, f.key(t, "qte", id))["commit_3"] != string(commit("3").Effect) {
		t.Error("the quarantined commit is not kept")
	}
	if c := f.claim(t, b.Lease, leaseclient.ClaimBefore, "x", b.Lease.Token); !c.Settled {
		t.Fatalf("not settled: %+v", c)
	}
	f.begin(t, b.Lease, "4")
}

func TestStaleHolderGetsLeaseLostBeforeAnyOtherError(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1", "2")
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "1")
	f.release(t, a.Lease)
	b := f.acquire(t, id, "two")
	f.release(t, b.Lease)
	before := f.hash(t, f.key(t, "fence", id))
	for name, commits := range map[string][]leaseclient.Commit{
		"fresh":                         {commit("3")},
		"fresh beside one that ended":   {commit("1"), commit("3")},
		"an entry of its predecessor's": {commit("2")},
	} {
		_, err := f.Begin(t.Context(), beginRequest(b.Lease, commits...))
		assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err), "%s: %v", name, err)
	}
	// What ended is still answered: the effect is where it is.
	g := f.begin(t, b.Lease, "1")
	assert.Equal(t, leaseclient.OutcomeConfirmed, g.Commits[0].Prior, "%+v", g.Commits[0])
	// The current holder settles first, also where it repeats only.
	c := f.acquire(t, id, "three")
	for name, commits := range map[string][]leaseclient.Commit{
		"fresh":                         {commit("3")},
		"an entry of its predecessor's": {commit("2")},
		"one that ended":                {commit("1")},
	} {
		_, err := f.Begin(t.Context(), beginRequest(c.Lease, commits...))
		if _, ok := errors.AsType[*leaseclient.UnsettledError](err); !ok {
			t.Errorf("%s of the current holder: %v", name, err)
		}
	}
	if got := f.logged(t, id); !reflect.DeepEqual(got, []string{"commit_2"}) {
		t.Errorf("log %v", got)
	}
	if got := f.hash(t, f.key(t, "fence", id)); got["hwm"] != before["hwm"] || got["seq"] != before["seq"] {
		t.Errorf("fence %v, want %v", got, before)
	}
}

func TestSweepSkipsAnActiveLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1")
	listed := func() bool {
		d, err := leaseclient.ParseLockKey(id.LockKey())
		require.NoError(t, err)
		keys, _, err := f.Unsettled(t.Context(), shardOf(d, 4), leaseclient.UnsettledCursor{}, 10)
		require.NoError(t, err)
		return reflect.DeepEqual(keys, []string{id.LockKey()})
	}
	if listed() {
		t.Fatal("listed before its time")
	}
	f.age(t, id)
	if !listed() {
		t.Fatal("not listed")
	}
	c := f.claim(t, a.Lease, leaseclient.ClaimSweep, "s", 0)
	if len(c.Entries) != 0 || c.Settled || c.Wait <= 0 {
		t.Fatalf("swept a standing lease: %+v", c)
	}
	if listed() {
		t.Error("still listed after the sweeper looked: it would look at it for ever")
	}
	f.release(t, a.Lease)
	f.age(t, id)
	c = f.claim(t, a.Lease, leaseclient.ClaimSweep, "s", 0)
	if len(c.Entries) != 1 {
		t.Fatalf("not swept: %+v", c)
	}
	f.end(t, a.Lease, "s", leaseclient.OutcomeConfirmed, "1")
	// The sidecar that abandoned it learns how it ended.
	own := f.claim(t, a.Lease, leaseclient.ClaimOwn, "me", 0, "1", "never")
	if !own.Settled || own.Ended["commit_1"] != leaseclient.OutcomeConfirmed || len(own.Ended) != 1 {
		t.Errorf("own: %+v", own)
	}
}

func TestUnsettledLocksArePagedThrough(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	list := fmt.Sprintf("{%s:s0}:unsettled", f.ns)
	// Most are of one time, more than a page holds, and stand in the order of
	// their bytes. One is not due yet; the last was listed by a clock that was ahead.
	var want []string
	for i := range 40 {
		key := testIdentity(fmt.Sprint("l", i)).LockKey()
		score := "1000"
		switch {
		case i < 3:
			score = fmt.Sprint(500 + i)
		case i >= 37:
			score = fmt.Sprint(1_700_000_000_000 + i)
		}
		f.raw(t, "ZADD", list, score, digestText(key))
	}
	later := digestText(testIdentity("later").LockKey())
	f.raw(t, "ZADD", list, fmt.Sprint(time.Now().Add(time.Minute).UnixMilli()), later)
	f.raw(t, "ZADD", list, "9000000000000000", digestText(testIdentity("ahead").LockKey()))
	in, err := f.raw(t, "ZRANGE", list, "0", "41").AsStrSlice()
	require.NoError(t, err)
	for _, d := range in {
		if d == later {
			continue
		}
		want = append(want, leaseclient.LockKeyPrefix+d)
	}
	pages := func(size int, between func(page []string)) []string {
		t.Helper()
		var got []string
		var at leaseclient.UnsettledCursor
		for {
			page, next, err := f.Unsettled(t.Context(), 0, at, size)
			require.NoError(t, err)
			if len(page) > size {
				t.Fatalf("%d keys on a page of %d", len(page), size)
			}
			got = append(got, page...)
			if next == (leaseclient.UnsettledCursor{}) {
				return got
			}
			between(page)
			at = next
		}
	}
	for _, size := range []int{1, 7, 20, 40, 1000} {
		if got := pages(size, func([]string) {}); !reflect.DeepEqual(got, want) {
			t.Errorf("pages of %d: %d keys, want %d in their order", size, len(got), len(want))
		}
	}
	// What was settled leaves the list, and the next page is still the next.
	if got := pages(7, func(page []string) {
		for _, key := range page {
			f.raw(t, "ZREM", list, digestText(key))
		}
	}); !reflect.DeepEqual(got, want) {
		t.Errorf("with settled ones taken out: %d keys, want %d in their order", len(got), len(want))
	}
	_, _, err = f.Unsettled(t.Context(), 0, leaseclient.UnsettledCursor{Since: "x"}, 7)
	wantCode(t, err, leaseclient.CodeInvalid)
}

func TestClaimEndsBeforeAnEntryThatItsWriterMaySend(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1")
	f.age(t, id)
	f.begin(t, a.Lease, "2")
	f.release(t, a.Lease)
	if c := f.claim(t, a.Lease, leaseclient.ClaimSweep, "x", 0); len(c.Entries) != 1 || c.Entries[0].ID != "commit_1" {
		t.Errorf("claimed %+v", c.Entries)
	}
}

func TestClaimsExpireAndCanBeReleased(t *testing.T) {
	t.Parallel()
	f := newFixture(t, func(o *Options) { o.ClaimTime = 50 * time.Millisecond })
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1")
	f.release(t, a.Lease)
	f.age(t, id)
	c := f.claim(t, a.Lease, leaseclient.ClaimSweep, "x", 0)
	require.Len(t, c.Entries, 1, "%+v", c)
	leasetest.Eventually(t, "the claim runs out", func() bool { return len(f.claim(t, a.Lease, leaseclient.ClaimSweep, "y", 0).Entries) == 1 })
	err := f.End(t.Context(), a.Lease.LockKey, "x", []leaseclient.Ending{{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed}})
	wantCode(t, err, leaseclient.CodeLost)
	require.NoError(t, f.Unclaim(t.Context(), a.Lease.LockKey, "y"))
	c = f.claim(t, a.Lease, leaseclient.ClaimSweep, "z", 0)
	require.Len(t, c.Entries, 1, "%+v", c)
}

func TestWithdrawalKeepsAnotherAttemptsEntry(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	r := beginRequest(a.Lease, commit("1"))
	r.Attempt = "attempt_2"
	_, err := f.Begin(t.Context(), r)
	require.NoError(t, err)
	withdraw := func(attempt string) {
		require.NoError(t, f.End(t.Context(), a.Lease.LockKey, "", []leaseclient.Ending{{ID: "commit_1", Outcome: leaseclient.OutcomeCancelled, Attempt: attempt}}))
	}
	withdraw("attempt_1")
	if got := f.logged(t, id); len(got) != 1 {
		t.Fatalf("log %v", got)
	}
	withdraw("attempt_2")
	if got := f.logged(t, id); len(got) != 0 {
		t.Fatalf("log %v", got)
	}
}

func TestFinishedCommitIDIsRefusedForAnotherPayload(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1", "2")
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "1")
	f.end(t, a.Lease, "", leaseclient.OutcomeCancelled, "2")
	for name, change := range map[string]func(*leaseclient.Commit){
		"kind":   func(c *leaseclient.Commit) { c.Kind = leaseclient.KindDocument },
		"target": func(c *leaseclient.Commit) { c.Target += "x" },
		"effect": func(c *leaseclient.Commit) { c.Effect = append(c.Effect, 'x') },
		// The same bytes, cut elsewhere.
		"border": func(c *leaseclient.Commit) { c.Target, c.Effect = c.Target+string(c.Effect[:1]), c.Effect[1:] },
	} {
		c := commit("1")
		change(&c)
		if _, err := f.Begin(t.Context(), beginRequest(a.Lease, c, commit("3"))); leaseclient.CodeOf(err) != leaseclient.CodeIdempotencyConflict {
			t.Errorf("another %s: %v", name, err)
		}
	}
	if got := f.logged(t, id); len(got) != 0 {
		t.Errorf("log %v", got)
	}
	if b := f.begin(t, a.Lease, "1"); b.Commits[0].Prior != leaseclient.OutcomeConfirmed {
		t.Errorf("the same one: %+v", b.Commits[0])
	}
	// What was withdrawn was never done, so its id is free.
	withdrawn := commit("2")
	withdrawn.Effect = []byte("other")
	_, err := f.Begin(t.Context(), beginRequest(a.Lease, withdrawn))
	assert.NoError(t, err, "withdrawn")
	// Whose lease it was does not matter.
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "2")
	f.release(t, a.Lease)
	b := f.acquire(t, id, "two")
	_, err = f.Begin(t.Context(), beginRequest(b.Lease, commit("2")))
	wantCode(t, err, leaseclient.CodeIdempotencyConflict)
}

func TestOpenCommitIDIsRefusedForAnotherPayload(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1")
	before := f.hash(t, f.key(t, "logm", id))
	for name, change := range map[string]func(*leaseclient.Commit){
		"kind":   func(c *leaseclient.Commit) { c.Kind = leaseclient.KindDocument },
		"target": func(c *leaseclient.Commit) { c.Target += "x" },
		"effect": func(c *leaseclient.Commit) { c.Effect = nil },
	} {
		for _, attempt := range []string{"", "attempt_2"} {
			c := commit("1")
			change(&c)
			r := beginRequest(a.Lease, commit("2"), c)
			r.Attempt = attempt
			if _, err := f.Begin(t.Context(), r); leaseclient.CodeOf(err) != leaseclient.CodeIdempotencyConflict {
				t.Errorf("another %s of attempt %q: %v", name, attempt, err)
			}
		}
	}
	if got := f.hash(t, f.key(t, "logm", id)); !reflect.DeepEqual(got, before) {
		t.Errorf("log %v, want %v", got, before)
	}
}

func TestAnotherAttemptWaitsForTheOneInFlight(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	begin := func(attempt string, commits ...leaseclient.Commit) (*leaseclient.Begun, error) {
		r := beginRequest(a.Lease, commits...)
		r.Attempt = attempt
		return f.Begin(t.Context(), r)
	}
	_, err := begin("attempt_1", commit("1"))
	require.NoError(t, err)
	before := f.hash(t, f.key(t, "logm", id))
	inFlight := func(attempt string) *leaseclient.InFlightError {
		t.Helper()
		_, err := begin(attempt, commit("2"), commit("1"))
		wantCode(t, err, leaseclient.CodeOutcomeUnknown)
		e, ok := errors.AsType[*leaseclient.InFlightError](err)
		if !ok {
			t.Fatalf("another attempt: %v", err)
		}
		if ra := leaseclient.AsError(err).RetryAfter; ra < 100*time.Millisecond || ra > time.Second {
			t.Errorf("retry after %v", ra)
		}
		if got := f.hash(t, f.key(t, "logm", id)); len(got) != 1 {
			t.Errorf("log %v", got)
		}
		return e
	}
	if e := inFlight("attempt_2"); e.Wait <= 0 || e.Wait > 5*time.Second {
		t.Errorf("wait %v", e.Wait)
	}
	inFlight("")
	if got := f.hash(t, f.key(t, "logm", id)); !reflect.DeepEqual(got, before) {
		t.Errorf("log %v, want %v", got, before)
	}
	if b, err := begin("attempt_1", commit("1")); err != nil || !b.Commits[0].Repeated || b.Commits[0].Prior != "" {
		t.Errorf("the same attempt: %+v %v", b, err)
	}
	// The end of its time does not give it to the other one: whether it was sent
	// is for a settler to find out.
	f.age(t, id)
	if e := inFlight("attempt_2"); e.Wait != 0 {
		t.Errorf("wait %v", e.Wait)
	}
	c := f.claim(t, a.Lease, leaseclient.ClaimOwn, "me", 0, "1")
	if len(c.Entries) != 1 || c.Entries[0].Attempt != "attempt_1" {
		t.Fatalf("claimed %+v", c)
	}
	f.end(t, a.Lease, "me", leaseclient.OutcomeConfirmed, "1")
	b, err := begin("attempt_2", commit("2"), commit("1"))
	if err != nil || b.Commits[0].Repeated || b.Commits[1].Prior != leaseclient.OutcomeConfirmed {
		t.Fatalf("after its end: %+v %v", b, err)
	}
	// A withdrawn one is begun anew, by whoever asks.
	require.NoError(t, f.End(t.Context(), a.Lease.LockKey, "", []leaseclient.Ending{{ID: "commit_2", Outcome: leaseclient.OutcomeCancelled, Attempt: "attempt_2"}}))
	if b, err := begin("attempt_3", commit("2")); err != nil || b.Commits[0].Repeated {
		t.Fatalf("after its withdrawal: %+v %v", b, err)
	}
}

func TestLogIsBounded(t *testing.T) {
	t.Parallel()
	f := newFixture(t, func(o *Options) { o.MaxEntries, o.MaxBytes = 3, 1000 })
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1", "2")
	_, err := f.Begin(t.Context(), beginRequest(a.Lease, commit("3"), commit("4")))
	wantCode(t, err, leaseclient.CodeRateLimited)
	if full, ok := errors.AsType[*leaseclient.LogFullError](err); assert.True(t, ok, "want a LogFullError: %v", err) {
		assert.Equal(t, 2, full.Entries, "%v", err)
	}
	if got := f.logged(t, id); len(got) != 2 {
		t.Errorf("a refused batch left %v", got)
	}
	f.begin(t, a.Lease, "3")
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "1", "2", "3")
	big := commit("big")
	big.Effect = make([]byte, 1001)
	_, err = f.Begin(t.Context(), beginRequest(a.Lease, big))
	wantCode(t, err, leaseclient.CodeRateLimited)
}

func TestClaimIsBoundedInBytesButNeverStuck(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	for i := range 5 {
		c := commit(fmt.Sprint(i))
		c.Effect = make([]byte, 1000)
		_, err := f.Begin(t.Context(), beginRequest(a.Lease, c))
		require.NoError(t, err)
	}
	f.release(t, a.Lease)
	f.age(t, id)
	for _, tc := range []struct {
		bytes int64
		want  int
	}{{10, 1}, {2500, 2}, {1 << 20, 5}} {
		c, err := f.Claim(t.Context(), leaseclient.ClaimRequest{LockKey: a.Lease.LockKey, Mode: leaseclient.ClaimSweep, Claimer: "x", MaxBytes: tc.bytes, Deadline: soon()})
		if err != nil || len(c.Entries) != tc.want {
			t.Errorf("%d bytes: %d entries, %v", tc.bytes, len(c.Entries), err)
		}
	}
}

func TestOutcomesExpire(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "old")
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "old")
	f.raw(t, "ZADD", f.key(t, "doneq", id), "1", "commit_old")
	f.begin(t, a.Lease, "new")
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "new")
	done := f.hash(t, f.key(t, "done", id))
	if len(done) != 1 || done["commit_new"] == "" {
		t.Errorf("remembered %v", done)
	}
}

func TestEndSucceedsWhenMemoryIsFull(t *testing.T) {
	t.Parallel()
	f := ownServer(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1")
	f.raw(t, "CONFIG", "SET", "maxmemory", "1")
	_, beginErr := f.Begin(t.Context(), beginRequest(a.Lease, commit("2")))
	_, acquireErr := f.Acquire(t.Context(), acquireRequest(testIdentity("b"), "one"))
	_, renewErr := f.Renew(t.Context(), renewRequest(a.Lease))
	endErr := f.End(t.Context(), a.Lease.LockKey, "", []leaseclient.Ending{{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed}})
	_, releaseErr := f.Release(t.Context(), releaseRequest(a.Lease))
	f.raw(t, "CONFIG", "SET", "maxmemory", "0")
	wantCode(t, beginErr, leaseclient.CodeUnavailable)
	wantCode(t, acquireErr, leaseclient.CodeUnavailable)
	for name, err := range map[string]error{"renew": renewErr, "end": endErr, "release": releaseErr} {
		assert.NoError(t, err, name)
	}
	if got := f.logged(t, id); len(got) != 0 {
		t.Errorf("log %v", got)
	}
}

func TestHighWaterMarkOfAnotherLeaseUnderOneToken(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.raw(t, "HSET", f.key(t, "fence", id), "hwm", "1", "hwm_lease", "lease_000_other")
	_, err := f.Begin(t.Context(), beginRequest(a.Lease, commit("1")))
	if !errors.Is(err, ErrCorrupt) {
		t.Fatalf("begin: %v", err)
	}
}

func BenchmarkBegin(b *testing.B) {
	f := newFixture(b)
	a := f.acquire(b, testIdentity("bench"), "one")
	b.ReportAllocs()
	i := 0
	for b.Loop() {
		i++
		id := fmt.Sprint("b", i)
		f.begin(b, a.Lease, id)
		f.end(b, a.Lease, "", leaseclient.OutcomeConfirmed, id)
	}
}

// beginAs has a writer begin commits.
func (f *fixture) beginAs(t testing.TB, writer string, l leaseclient.Lease, settled uint64, ids ...string) error {
	t.Helper()
	r := beginRequest(l)
	for _, id := range ids {
		r.Commits = append(r.Commits, commit(id))
	}
	r.Writer, r.Attempt, r.Settled = writer, writer+":"+ids[0], settled
	_, err := f.Begin(t.Context(), r)
	return err
}

// requireUnsettled expects that a Begin waits for others, and returns up to where.
func requireUnsettled(t testing.TB, err error) uint64 {
	t.Helper()
	u, ok := errors.AsType[*leaseclient.UnsettledError](err)
	if !ok {
		t.Fatalf("did not wait for others: %v", err)
	}
	return u.UpTo
}

// TestWriterWaitsForOtherWritersOfItsLease is about a process that has died
// and one that lives on under the same lease.
func TestWriterWaitsForOtherWritersOfItsLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	must := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	must(f.beginAs(t, "old", l, 0, "1", "2"))
	must(f.beginAs(t, "old", l, 0, "3"))
	must(f.beginAs(t, "old", l, 0, "1", "2")) // repeated
	if n := requireUnsettled(t, f.beginAs(t, "new", l, 0, "4")); n != 3 {
		t.Fatalf("settled up to %d", n)
	}
	// An id among those that are left is no exception.
	requireUnsettled(t, f.beginAs(t, "new", l, 0, "2"))
	claim := func(upTo uint64) *leaseclient.Claimed {
		t.Helper()
		c, err := f.Claim(t.Context(), leaseclient.ClaimRequest{LockKey: l.LockKey, Mode: leaseclient.ClaimBefore, Claimer: "new", Writer: "new", Token: l.Token, UpTo: upTo, Deadline: soon()})
		must(err)
		return c
	}
	if c := claim(0); c.Settled || len(c.Entries) != 0 || c.Wait <= 0 || c.UpTo != 3 {
		t.Fatalf("claimed too early: %+v", c)
	}
	// The old one goes on meanwhile. Its later commits are not waited for.
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "1")
	must(f.beginAs(t, "old", l, 0, "5"))
	f.age(t, id)
	c := claim(3)
	if len(c.Entries) != 2 || c.Entries[0].ID != "commit_2" || c.Entries[1].ID != "commit_3" {
		t.Fatalf("claimed %+v", c)
	}
	f.end(t, l, "new", leaseclient.OutcomeConfirmed, "2", "3")
	if c := claim(3); !c.Settled {
		t.Fatalf("not settled: %+v", c)
	}
	must(f.Unclaim(t.Context(), l.LockKey, "new"))
	if n := requireUnsettled(t, f.beginAs(t, "new", l, 0, "4")); n != 4 {
		t.Fatalf("settled up to %d", n)
	}
	must(f.beginAs(t, "new", l, 3, "4"))
	// Each has something open at one end of the log.
	requireUnsettled(t, f.beginAs(t, "new", l, 0, "6"))
	requireUnsettled(t, f.beginAs(t, "old", l, 0, "6"))
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "5")
	must(f.beginAs(t, "new", l, 0, "6"))
	// Who names no writer waits for earlier leases alone.
	f.begin(t, l, "7")
	if got := f.logged(t, id); !reflect.DeepEqual(got, []string{"commit_4", "commit_6", "commit_7"}) {
		t.Errorf("log %v", got)
	}
}

// TestWriterDoesNotTrustItsOwnEntriesFromBeforeARestart: the server may have forgotten how
// they ended.
func TestWriterDoesNotTrustItsOwnEntriesFromBeforeARestart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	require.NoError(t, f.beginAs(t, "one", l, 0, "1"))
	require.NoError(t, f.beginAs(t, "one", l, 0, "2"))
	f.age(t, id)
	now, err := f.raw(t, "TIME").AsIntSlice()
	require.NoError(t, err)
	for shard := range 4 {
		f.raw(t, "HSET", f.keys.marker(shard), "changed_at", strconv.FormatInt(now[0]*1000-6000, 10))
	}
	if n := requireUnsettled(t, f.beginAs(t, "one", l, 0, "3")); n != 2 {
		t.Errorf("settled up to %d", n)
	}
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "1", "2")
	assert.NoError(t, f.beginAs(t, "one", l, 0, "3"))
}

// TestSweeperClaimsAbandonedCommits: the lease is kept by its acquirer, and the sidecar
// that had adopted it is gone.
func TestSweeperClaimsAbandonedCommits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "1")
	sweep := func() *leaseclient.Claimed { t.Helper(); return f.claim(t, l, leaseclient.ClaimSweep, "sweeper", 0) }
	f.age(t, id)
	ttl := time.Duration(l.TTLMillis) * time.Millisecond
	if c := sweep(); len(c.Entries) != 0 || c.Wait <= 0 || c.Wait > ttl {
		t.Fatalf("swept while the lease stands: %+v", c)
	}
	for range ttl / (10 * time.Second) {
		f.age(t, id)
	}
	if c := sweep(); len(c.Entries) != 1 {
		t.Fatalf("not swept %v after its time: %+v", ttl, c)
	}
}

// TestEndKeepsEntriesThatASettlerMayBeSending: the log is not empty before the settler is through,
// or its claim has run out.
func TestEndKeepsEntriesThatASettlerMayBeSending(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	f.begin(t, a.Lease, "1", "2")
	f.release(t, a.Lease)
	f.age(t, id)
	if c := f.claim(t, a.Lease, leaseclient.ClaimSweep, "sweeper", 0); len(c.Entries) != 2 {
		t.Fatalf("claimed %+v", c)
	}
	outcomes := []leaseclient.Ending{{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed}, {ID: "commit_gone", Outcome: leaseclient.OutcomeConfirmed}}
	err := f.End(t.Context(), a.Lease.LockKey, "", outcomes)
	if e, ok := errors.AsType[*leaseclient.SettlingError](err); !ok || !reflect.DeepEqual(e.IDs, []string{"commit_1"}) {
		t.Fatalf("end under a settler: %v", err)
	}
	if got := f.logged(t, id); len(got) != 2 {
		t.Fatalf("log %v", got)
	}
	f.end(t, a.Lease, "sweeper", leaseclient.OutcomeConfirmed, "1")
	require.NoError(t, f.Unclaim(t.Context(), a.Lease.LockKey, "sweeper"))
	f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, "1", "2")
	// What a writer claims of its own does not keep it from ending the rest.
	b := f.acquire(t, id, "two")
	f.begin(t, b.Lease, "3", "4")
	f.age(t, id)
	if c := f.claim(t, b.Lease, leaseclient.ClaimOwn, "me", 0, "3"); len(c.Entries) != 1 {
		t.Fatalf("claimed %+v", c)
	}
	f.end(t, b.Lease, "", leaseclient.OutcomeConfirmed, "4")
	f.end(t, b.Lease, "me", leaseclient.OutcomeConfirmed, "3")
}

// TestRecordedOutcomesAreBounded: whoever ends many commits at once does not outrun the limit.
func TestRecordedOutcomesAreBounded(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquire(t, testIdentity("a"), "one").Lease
	for n := range maxOutcomes/MaxBatch + 20 {
		ids := make([]string, MaxBatch)
		for i := range ids {
			ids[i] = fmt.Sprintf("%d.%d", n, i)
		}
		f.begin(t, l, ids...)
		f.end(t, l, "", leaseclient.OutcomeConfirmed, ids...)
	}
	kept, err := f.raw(t, "HLEN", f.key(t, "done", l.Identity)).AsInt64()
	if err != nil || kept > maxOutcomes {
		t.Errorf("%d endings are kept, want at most %d: %v", kept, maxOutcomes, err)
	}
}
