package valkeystore

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// TestReceiptsEndOnlyTheirOwnCommits: with receipts the log ends up as it does without, whatever has
// happened to its entries since.
func TestReceiptsEndOnlyTheirOwnCommits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	key := func(name string) string { return f.key(t, name, id) }
	// begin accepts commits and returns how they end.
	begin := func(names ...string) []leaseclient.Ending {
		t.Helper()
		r := beginRequest(l)
		for _, name := range names {
			r.Commits = append(r.Commits, commit(name))
		}
		r.Writer, r.Attempt = "w", "w:"+names[0]
		b, err := f.Begin(t.Context(), r)
		require.NoError(t, err)
		logged := f.hash(t, key("logm"))
		out := make([]leaseclient.Ending, len(names))
		for i, cm := range r.Commits {
			if b.Commits[i].Receipt != logged[cm.ID] {
				t.Errorf("receipt %q, the log has %q", b.Commits[i].Receipt, logged[cm.ID])
			}
			out[i] = leaseclient.Ending{ID: cm.ID, Outcome: leaseclient.OutcomeConfirmed, Attempt: r.Attempt, Receipt: b.Commits[i].Receipt}
		}
		return out
	}
	// told returns how commits have ended, without the time of that.
	told := func() map[string]string {
		out := f.hash(t, key("done"))
		for id, v := range out {
			p := strings.Split(v, " ")
			out[id] = strings.Join(slices.Delete(p, 5, 6), " ")
		}
		return out
	}
	end := func(es ...leaseclient.Ending) {
		t.Helper()
		require.NoError(t, f.End(t.Context(), l.LockKey, "", es))
	}

	a := begin("1", "2", "3", "4", "5")
	first, second := a[0], a[1]
	first.Receipt = ""
	end(first)
	end(second)
	judged, got := strings.Fields(told()[first.ID]), strings.Fields(told()[second.ID])
	if len(got) != 6 || got[1] != "2" || !strings.Contains(second.Receipt, " "+got[5]+" ") || !slices.Equal(slices.Concat(got[:1], got[2:5]), slices.Concat(judged[:1], judged[2:5])) {
		t.Errorf("ended by receipt as %q, without as %q", got, judged)
	}
	// Order does not matter, nor do others in between.
	a[2].Forget, a[4].Forget = true, true
	end(a[4], a[2])
	if got := f.logged(t, id); !slices.Equal(got, []string{"commit_4"}) {
		t.Errorf("log %v", got)
	}
	if got := slices.Sorted(maps.Keys(told())); !slices.Equal(got, []string{"commit_1", "commit_2"}) {
		t.Errorf("endings are kept of %v", got)
	}
	end(a...) // once more, with one that is still there
	if n := f.hash(t, key("fence"))["log_bytes"]; n != "0" || len(f.logged(t, id)) != 0 {
		t.Errorf("the log has %s bytes and %v", n, f.logged(t, id))
	}
	if f.exists(t, key("loge")) {
		t.Error("an effect is left")
	}

	// An entry that has another text is judged: here the clock was set back.
	b := begin("6", "7")
	f.age(t, id)
	end(b...)
	// Another attempt has made the entry: the receipt is of an earlier one.
	withdrawn := begin("8")[0]
	withdrawn.Outcome = leaseclient.OutcomeCancelled
	end(withdrawn)
	r := beginRequest(l, commit("8"))
	r.Writer, r.Attempt = "w", "w:again"
	_, err := f.Begin(t.Context(), r)
	require.NoError(t, err)
	end(withdrawn)
	if got := f.logged(t, id); !slices.Equal(got, []string{"commit_8"}) {
		t.Errorf("a late ending took out what another attempt has made: %v", got)
	}
}

// TestReceiptsWaitForASettler: what a settler may be sending stays in the log.
func TestReceiptsWaitForASettler(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "1")
	f.release(t, l)
	f.age(t, id)
	e := leaseclient.Ending{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed, Receipt: f.hash(t, f.key(t, "logm", id))["commit_1"], Forget: true}
	if c := f.claim(t, l, leaseclient.ClaimSweep, "sweeper", 0); len(c.Entries) != 1 {
		t.Fatalf("claimed %+v", c)
	}
	if err := f.End(t.Context(), l.LockKey, "", []leaseclient.Ending{e}); err == nil || len(f.logged(t, id)) != 1 {
		t.Fatalf("end under a settler: %v, log %v", err, f.logged(t, id))
	}
	require.NoError(t, f.Unclaim(t.Context(), l.LockKey, "sweeper"))
	if err := f.End(t.Context(), l.LockKey, "", []leaseclient.Ending{e}); err != nil || len(f.logged(t, id)) != 0 {
		t.Fatalf("end after the settler: %v, log %v", err, f.logged(t, id))
	}
}

// TestARequestDoesNotOvertakeTheOneBeforeIt: a writer that sends a request before the earlier
// one is answered has it refused unless that one was accepted first.
func TestARequestDoesNotOvertakeTheOneBeforeIt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	begin := func(attempt, after string, ids ...string) error {
		r := beginRequest(l)
		for _, id := range ids {
			r.Commits = append(r.Commits, commit(id))
		}
		r.Writer, r.Attempt, r.After = "w", "w:"+attempt, after
		_, err := f.Begin(t.Context(), r)
		return err
	}
	wantCode(t, begin("2", "w:1", "b"), leaseclient.CodeUnavailable)
	for _, err := range []error{begin("1", "", "a"), begin("2", "w:1", "b"), begin("2", "w:1", "b"), begin("3", "w:2", "c", "d")} {
		require.NoError(t, err)
	}
	// It was accepted, and something else behind it.
	wantCode(t, begin("4", "w:2", "e"), leaseclient.CodeUnavailable)
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "a", "b", "c", "d")
	wantCode(t, begin("4", "w:3", "e"), leaseclient.CodeUnavailable)
	if got := f.logged(t, id); len(got) != 0 {
		t.Errorf("log %v", got)
	}
	require.NoError(t, begin("4", "", "e"))
}

func TestEndByReceiptNeedsNoStarIntelHook(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)

	assert.Same(t, scripts.receipts, s.scriptVariant(call{script: scripts.receipts}), "the variant with the fast path")
	assert.NotContains(t, s.starIntel["receipts"].linked().source, "hook_")
	assert.Contains(t, s.starIntel["acquire"].linked().source, "hook_")
}
