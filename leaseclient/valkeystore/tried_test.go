package valkeystore

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// cancelTriedDocument accepts a document, which a settler has and gives up. It returns the writer's cancellation.
func (f *fixture) cancelTriedDocument(t *testing.T, l leaseclient.Lease) leaseclient.Ending {
	t.Helper()
	document := commit("a")
	document.Kind = leaseclient.KindDocument
	_, err := f.Begin(t.Context(), beginRequest(l, document))
	require.NoError(t, err)
	f.age(t, l.Identity)
	for _, want := range []uint64{0, 1} {
		if c := f.claim(t, l, leaseclient.ClaimBefore, "settler", l.Token+1); len(c.Entries) != 1 || c.Tried != want {
			t.Fatalf("%+v, want the tried position %d", c, want)
		}
	}
	require.NoError(t, f.Unclaim(t.Context(), l.LockKey, "settler"))
	return leaseclient.Ending{ID: document.ID, Outcome: leaseclient.OutcomeCancelled, Receipt: f.hash(t, f.key(t, "logm", l.Identity))[document.ID], Forget: true}
}

func TestTriedDocumentEndsOnlyAsConfirmed(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	cancellation, mark := f.cancelTriedDocument(t, l), f.key(t, "tried", id)
	for _, damage := range [][]string{{"EXISTS", mark}, {"HSET", mark, "seq", "x"}, {"SET", mark, "x"}} {
		f.raw(t, damage...)
		err := f.End(t.Context(), l.LockKey, "", []leaseclient.Ending{cancellation})
		if _, ok := errors.AsType[*leaseclient.SettlingError](err); !ok || len(f.logged(t, id)) != 1 {
			t.Fatalf("the cancellation after %v: %v, and the log has %v", damage, err, f.logged(t, id))
		}
	}
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "a")
	if len(f.logged(t, id)) > 0 || f.exists(t, mark) {
		t.Error("the confirmed document has left its entry or its mark")
	}
}

func TestOutcomeOfATriedDocumentDoesNotPiggybackOnARelease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquirePerJob(t, testIdentity("a")).Lease
	f.releasePerJob(t, l, leaseclient.ErrNotIdle, f.cancelTriedDocument(t, l))
}
