package fence

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// lateOutcome is a writer's ending of documents that comes after their not_after.
type lateOutcome struct {
	outcome leaseclient.Outcome
	// tried is set when a settler has had the documents and has failed.
	tried bool
	// once makes the documents a batch.
	once bool
}

// CouchDB may still hold the request of a settler that has failed. Were the commit taken out of the
// log, that request would land behind the writes of the successor.
func TestDocumentThatASettlerHasTriedIsSettledUnlessItHasArrived(t *testing.T) {
	for _, outcome := range []leaseclient.Outcome{leaseclient.OutcomeCancelled, leaseclient.OutcomeRefused, leaseclient.OutcomeConfirmed} {
		for _, e := range []lateOutcome{{outcome, false, false}, {outcome, false, true}, {outcome, true, false}, {outcome, true, true}} {
			t.Run(fmt.Sprintf("%+v", e), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var want []string
					if e.tried && outcome != leaseclient.OutcomeConfirmed {
						want = []string{"a", "b"}
					}
					if got := e.settled(t); !slices.Equal(got, want) {
						t.Errorf("%v were settled, want %v", got, want)
					}
				})
			})
		}
	}
}

// settled returns what the writer's own process settles for its next lease.
func (e lateOutcome) settled(t *testing.T) []string {
	t.Helper()
	b, replayer := virtualFixture(t, valkeystore.LatestFormat, bound), &recorder{}
	c, _ := b.coordinator(t, replayer, -1)
	l, documents := b.acquire(t, "one"), publishes("a", "b")
	for i := range documents {
		documents[i].Kind, documents[i].Once = leaseclient.KindDocument, e.once
	}
	as, err := c.Begin(t.Context(), l.Ref(), documents)
	require.NoError(t, err)
	time.Sleep(bound)
	b.release(t, l)
	if e.tried {
		claimed, err := b.store.Claim(t.Context(), leaseclient.ClaimRequest{LockKey: l.LockKey, Mode: leaseclient.ClaimSweep, Claimer: "other", Deadline: time.Now().Add(time.Second)})
		require.NoError(t, err)
		require.Len(t, claimed.Entries, len(as), "%+v", claimed)
		time.Sleep(b.options.ClaimTime)
	}
	for _, a := range as {
		c.End(a, e.outcome)
	}
	time.Sleep(time.Second)
	require.NoError(t, c.SettleBefore(t.Context(), new(b.acquire(t, "one")).Ref()))
	if left := slices.DeleteFunc(b.server.Keys(), func(key string) bool { return !strings.Contains(key, ":tried:") }); len(left) > 0 {
		t.Errorf("%v stays beside an empty log", left)
	}
	return replayer.settled()
}

// The sweeper leaves a standing lease alone, and new commits of the writer wait for the withdrawal.
func TestWriterSettlesATriedDocumentThatItCannotWithdraw(t *testing.T) {
	var away, fails atomic.Bool
	log := &tap{fault: func(op string) (bool, bool) { return away.Load(), op == "begin" }}
	replayer := &recorder{answer: func(leaseclient.Entry) (leaseclient.Outcome, error) {
		if fails.Load() {
			return "", errors.New("CouchDB is away")
		}
		return leaseclient.OutcomeConfirmed, nil
	}}
	tapped(t, log, replayer, func(t *testing.T, c *Coordinator) {
		l := log.lease(1)
		write := func(id string) error {
			_, err := c.Begin(t.Context(), l.Ref(), []leaseclient.Commit{{ID: id, Kind: leaseclient.KindDocument, Target: "t", Effect: []byte(id)}})
			return err
		}
		away.Store(true)
		err := write("a")
		require.Equal(t, leaseclient.CodeOutcomeUnknown, leaseclient.CodeOf(err), "%v", err)
		time.Sleep(DefaultBound)
		claimed, err := log.store.Claim(t.Context(), leaseclient.ClaimRequest{
			LockKey: l.LockKey, Mode: leaseclient.ClaimBefore, Token: l.Token, Writer: "other", Claimer: "dead", Deadline: time.Now().Add(time.Second),
		})
		require.NoError(t, err, "%+v", claimed)
		require.Len(t, claimed.Entries, 1, "%+v", claimed)
		fails.Store(true)
		away.Store(false)
		time.Sleep(20 * time.Second)
		if blocked := c.Blocked(); len(blocked) != 1 {
			t.Errorf("the blocked locks are %+v", blocked)
		}
		fails.Store(false)
		if err := write("b"); err != nil || !slices.Equal(replayer.settled(), []string{"a"}) {
			t.Errorf("the next write: %v, after the settlement of %v", err, replayer.settled())
		}
	})
}
