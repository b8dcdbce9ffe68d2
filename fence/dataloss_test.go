package fence

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestPiggybackedOutcomesSurviveStoreDataLoss: the store comes back without the Begin that took endings
// along. What was finished is not sent again, and what was under way is.
func TestPiggybackedOutcomesSurviveStoreDataLoss(t *testing.T) {
	for format := 1; format <= 2; format++ {
		t.Run(fmt.Sprint("format=", format), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := virtualFixture(t, format, bound)
				r := &recorder{}
				c, _ := b.coordinator(t, r, -1)
				l := b.acquire(t, "one")
				accept := func(ids ...string) []*Accepted {
					t.Helper()
					commits := publishesOnce(ids...)
					as, err := c.Begin(t.Context(), l.Ref(), commits)
					require.NoError(t, err)
					return as
				}
				first := accept("a1", "a2", "a3")
				restore := b.server.Backup()
				for _, a := range first {
					c.End(a, leaseclient.OutcomeConfirmed)
				}
				second := accept("b1", "b2")
				c.End(second[0], leaseclient.OutcomeConfirmed)
				require.NoError(t, c.outcomes.drain(t.Context()))
				restore()
				advance(2 * bound)
				// The connection broke, too, so its worker cannot tell what has arrived.
				got := c.Abandon(second[1]).Wait(t.Context())
				c.End(accept("c1")[0], leaseclient.OutcomeConfirmed)
				if sent := r.settled(); !slices.Equal(sent, []string{"b2"}) || got[0] != leaseclient.OutcomeConfirmed {
					t.Errorf("sent %v, and only b2 was not finished: %v", sent, got)
				}
				require.NoError(t, c.Drain(t.Context()))
				if left, err := b.store.LoggedOf(t.Context(), l.LockKey); err != nil || left.Total > 0 {
					t.Errorf("%d commits are left: %v", left.Total, err)
				}
			})
		})
	}
}

// TestSettlementIsNotRepeatedWhenTheStoreForgetsIt: the store forgets that a settlement has ended commits, those of a
// process that is dead and one of its own.
func TestSettlementIsNotRepeatedWhenTheStoreForgetsIt(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		begin(t, dead, l, "a1", "a2")
		stop()
		r := &recorder{}
		c, _ := b.coordinator(t, r, -1)
		restore := b.server.Backup()
		c.Abandon(begin(t, c, l, "b1")...).Wait(t.Context())
		restore()
		advance(2 * bound)
		c.End(begin(t, c, l, "c1")[0], leaseclient.OutcomeConfirmed)
		if sent := r.settled(); !slices.Equal(sent, []string{"a1", "a2", "b1"}) {
			t.Errorf("sent %v", sent)
		}
	})
}

// TestSettlementWhoseEndGetsLostSendsNothingAgain: the store has not heard that the effect has arrived, and
// the settler knows it.
func TestSettlementWhoseEndGetsLostSendsNothingAgain(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		a := begin(t, dead, l, "a1")[0]
		stop()
		leasetest.Eventually(t, "others may finish it", a.Late)
		r := &recorder{answer: func(leaseclient.Entry) (leaseclient.Outcome, error) {
			b.link.FailAt(1, false)
			return leaseclient.OutcomeConfirmed, nil
		}}
		c, _ := b.coordinator(t, r, -1)
		c.End(begin(t, c, l, "b1")[0], leaseclient.OutcomeConfirmed)
		if sent := r.settled(); !slices.Equal(sent, []string{"a1"}) || !b.link.Failed() {
			t.Errorf("sent %v", sent)
		}
	})
}
