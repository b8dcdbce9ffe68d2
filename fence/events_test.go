package fence

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestEventsReportBeginAndCommitDurations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(tap).attach(t)
		log.begin = func(context.Context, leaseclient.BeginRequest) error {
			advance(10 * time.Millisecond)
			return nil
		}
		var got []string
		c, _ := runs(t, Options{Log: log, Clock: log.options.Clock, SweepInterval: -1, Events: Events{
			Begun: func(n int, code leaseclient.Code, took time.Duration) {
				got = append(got, fmt.Sprintf("begun %d %q %v", n, code, took))
			},
			Ended: func(kind leaseclient.Kind, o leaseclient.Outcome, took time.Duration) {
				got = append(got, fmt.Sprint("ended ", kind, " ", o, " ", took))
			},
		}})
		as := begin(t, c, log.lease(1), "c1", "c2")
		advance(time.Second)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		c.End(as[0], leaseclient.OutcomeRefused)
		assert.Equal(t, 1, c.Open(), "open commits")
		c.End(as[1], leaseclient.OutcomeRefused)
		log.lease(2)
		_, err := c.Begin(t.Context(), log.under(1), publishes("c3"))
		require.Error(t, err)
		assert.Equal(t, []string{`begun 2 "" 10ms`, "ended publish confirmed 1s", "ended publish refused 1s", `begun 1 "lease_lost" 10ms`}, got)
	})
}

func TestSettlementThatSucceedsReportsItsCommitsAndNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(tap).attach(t)
		var settled []string
		rounds := 0
		c, stop := runs(t, Options{
			Log: log, Clock: log.options.Clock, Replayers: map[leaseclient.Kind]Replayer{leaseclient.KindPublish: &recorder{}},
			Events: Events{
				Settled: func(e leaseclient.Entry, _ leaseclient.ClaimMode, _ leaseclient.Outcome) {
					settled = append(settled, e.ID)
				},
				Swept:  func(int) { rounds++ },
				Failed: func(what string, err error) { t.Errorf("%s: %v", what, err) },
			},
		})
		c.Abandon(begin(t, c, log.lease(1), "c1", "c2")...).Wait(t.Context())
		advance(11 * time.Second)
		stop()
		assert.Equal(t, []string{"c1", "c2"}, settled)
		assert.Equal(t, 2, rounds, "rounds of the sweeper in 11 s")
	})
}

// lateReplies is a commit log whose replies to Begin take a while.
type lateReplies struct{ *tap }

func (l lateReplies) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	defer advance(300 * time.Millisecond)
	return l.tap.Begin(ctx, r)
}

func TestSlowStoreDoesNotCountAsTheTimeOfAPublish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(tap).attach(t)
		var got []time.Duration
		events := Events{Published: func(took time.Duration) { got = append(got, took) }}
		c, _ := runs(t, Options{Log: lateReplies{log}, Clock: log.options.Clock, SweepInterval: -1, Events: events})
		as := begin(t, c, log.lease(1), "c1", "c2")

		advance(time.Millisecond)
		c.End(as[0], leaseclient.OutcomeConfirmed)
		c.End(as[1], leaseclient.OutcomeRefused)

		assert.Equal(t, []time.Duration{time.Millisecond}, got)
	})
}
