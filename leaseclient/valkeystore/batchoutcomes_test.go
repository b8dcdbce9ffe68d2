package valkeystore

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// beginBatch accepts three commits as one entry, and returns their endings.
func (f *fixture) beginBatch(t *testing.T, l leaseclient.Lease) (r leaseclient.BeginRequest, outcomes []leaseclient.Ending) {
	t.Helper()
	r = beginRequest(l, commit("0"), commit("1"), commit("2"))
	r.Attempt = "w:1"
	for i := range r.Commits {
		r.Commits[i].Once = true
	}
	begun, err := f.Begin(t.Context(), r)
	require.NoError(t, err)
	require.Equal(t, []string{r.Attempt}, f.logged(t, l.Identity), "the entries of the log")
	for i, c := range begun.Commits {
		require.EqualValues(t, i+1, c.Seq, "the position of a commit")
		outcomes = append(outcomes, leaseclient.Ending{ID: r.Commits[i].ID, Outcome: leaseclient.OutcomeConfirmed, Attempt: r.Attempt, Receipt: c.Receipt})
	}
	return r, outcomes
}

func TestEachCommitOfABatchKeepsItsOwnOutcomeAndPosition(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquire(t, testIdentity("a"), "one").Lease
	request, outcomes := f.beginBatch(t, l)
	outcomes[2].Outcome = leaseclient.OutcomeRefused
	require.NoError(t, f.End(t.Context(), l.LockKey, "", outcomes[1:]))

	again, err := f.Begin(t.Context(), request)
	require.NoError(t, err)
	for i, want := range []leaseclient.Outcome{"", leaseclient.OutcomeConfirmed, leaseclient.OutcomeRefused} {
		assert.Equal(t, want, again.Commits[i].Prior, "commit %d in the repeated request", i)
		assert.EqualValues(t, i+1, again.Commits[i].Seq)
	}
	done := f.hash(t, f.key(t, "done", l.Identity))
	for i, e := range outcomes[1:] {
		assert.Regexp(t, "^"+string(e.Outcome)+" "+strconv.Itoa(i+2)+" ", done[e.ID], "the recorded outcome and position")
	}
}

func TestOutcomeIsRecordedEvenIfItCouldPiggybackOnABegin(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	batched, single := f.acquire(t, testIdentity("batched"), "one").Lease, f.acquire(t, testIdentity("single"), "one").Lease
	_, ofBatch := f.beginBatch(t, batched)
	alone := f.beginWithOutcomes(t, single, "0")
	alone.Forget = false
	for l, outcomes := range map[*leaseclient.Lease][]leaseclient.Ending{&batched: ofBatch, &single: {alone}} {
		next := beginRequest(*l, commit("next"))
		next.Endings = outcomes
		begun, err := f.Begin(t.Context(), next)
		require.NoError(t, err)
		if !begun.Ended {
			require.NoError(t, f.End(t.Context(), l.LockKey, "", outcomes))
		}
		outcome, err := f.Outcome(t.Context(), l.LockKey, outcomes[0].ID)
		require.NoError(t, err)
		assert.Equal(t, leaseclient.OutcomeConfirmed, outcome, l.TargetID)
	}
}

func TestWriterEndsABatchWithOneShortScript(t *testing.T) {
	t.Parallel()
	forger, through := throughForger(t)
	f := newFixture(t, through)
	l := f.acquire(t, testIdentity("a"), "one").Lease
	_, outcomes := f.beginBatch(t, l)
	var ran []string
	forger.set(func(to replyKind, _ []string) []byte { ran = append(ran, to.command); return nil })
	require.NoError(t, f.End(t.Context(), l.LockKey, "", outcomes))
	forger.set(nil)
	assert.Equal(t, []string{"batches"}, ran)
	assert.Empty(t, f.logged(t, l.Identity))
}

func TestSettlerGetsAndEndsOnlyTheCommitsOfABatchThatItHasClaimed(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquire(t, testIdentity("a"), "one").Lease
	request, outcomes := f.beginBatch(t, l)
	wantCode(t, f.End(t.Context(), l.LockKey, settler, outcomes), leaseclient.CodeLost)
	before := f.opts.Clock.Boot()
	claimed, err := f.Claim(t.Context(), leaseclient.ClaimRequest{
		LockKey: l.LockKey, Mode: leaseclient.ClaimOwn, Claimer: settler, Deadline: soon(),
		IDs: []string{outcomes[1].ID}, Attempts: []string{request.Attempt},
	})
	require.NoError(t, err)
	assert.GreaterOrEqual(t, claimed.Until, before+f.opts.ClaimTime, "the claim's end")
	assert.LessOrEqual(t, claimed.Until, f.opts.Clock.Boot()+f.opts.ClaimTime, "the claim's end")
	require.Len(t, claimed.Entries, 1)
	assert.Equal(t, request.Commits[1].Effect, claimed.Entries[0].Effect)
}

func TestTwoCommitsAreOneEntryUnlessTheyAreLargeDocuments(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for i, tc := range []struct {
		kind          leaseclient.Kind
		size, entries int
	}{
		{leaseclient.KindPublish, 1<<19 + 1, 1}, {leaseclient.KindDocument, 1 << 19, 1}, {leaseclient.KindDocument, 1<<19 + 1, 2},
	} {
		l, effect := f.acquire(t, testIdentity(strconv.Itoa(i)), "one").Lease, make([]byte, tc.size)
		r := beginRequest(l)
		for _, id := range []string{"a", "b"} {
			r.Attempt, r.Commits = "w:1", append(r.Commits, leaseclient.Commit{ID: id, Kind: tc.kind, Effect: effect, Once: true})
		}
		_, err := f.Begin(t.Context(), r)
		require.NoError(t, err)
		assert.Len(t, f.logged(t, l.Identity), tc.entries, "%+v", tc)
	}
}

func TestListingShowsTheLastOpenCommitOfABatch(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquire(t, inShard(t, 0, 4, "a"), "one").Lease
	_, outcomes := f.beginBatch(t, l)
	require.NoError(t, f.End(t.Context(), l.LockKey, "", outcomes[:2]))
	logs, _, err := f.Logged(t.Context(), 0)
	require.NoError(t, err)
	require.Len(t, logs, 1)
	assert.Empty(t, logs[0].Damage)
	require.Len(t, logs[0].Entries, 1)
	assert.Equal(t, outcomes[2].ID, logs[0].Entries[0].ID)
}

// The attempt is the name of a batch.
func TestCommitsWithoutAnAttemptAreEntriesOfTheirOwn(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquire(t, testIdentity("a"), "one").Lease
	r := beginRequest(l, commit("0"), commit("1"))
	r.Commits[0].Once, r.Commits[1].Once = true, true
	_, err := f.Begin(t.Context(), r)
	require.NoError(t, err)
	assert.Equal(t, []string{"commit_0", "commit_1"}, f.logged(t, l.Identity))
}
