package fence

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestRefusalWaitsUntilTheStoreHasItsOutcome(t *testing.T) {
	for _, outcome := range []leaseclient.Outcome{leaseclient.OutcomeCancelled, leaseclient.OutcomeRefused} {
		var unreachable atomic.Bool
		log := &tap{fault: func(op string) (bool, bool) { return op == "end" && unreachable.Load(), false }}
		tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
			a := begin(t, c, log.lease(1), "c1")[0]
			unreachable.Store(true)
			c.End(a, outcome)

			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			blocked := make(chan []Blocked, 1)
			time.AfterFunc(2*time.Second, func() { blocked <- c.Blocked() })
			require.False(t, a.AwaitOutcomeStored(ctx))
			assert.Equal(t, []Blocked{{a.lockKey, a.ref.Identity, BlockedByStore, 2 * time.Second}}, <-blocked)

			_, err := c.Begin(t.Context(), log.under(1), publishes("c2"))
			assert.Equal(t, leaseclient.CodeDeadlineExceeded, leaseclient.CodeOf(err), "a later commit")

			unreachable.Store(false)
			assert.True(t, a.AwaitOutcomeStored(t.Context()))
			synctest.Wait()
			assert.Zero(t, log.left())
			assert.Empty(t, c.Blocked())
		})
	}
}

func TestRefusalWaitsUntilNoCopyOfItsBeginCanBeAccepted(t *testing.T) {
	var delayed *leaseclient.BeginRequest
	log := &tap{begin: func(_ context.Context, r leaseclient.BeginRequest) error {
		if delayed != nil {
			return nil
		}
		delayed = &r
		return &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin"}
	}}
	tapped(t, log, nil, func(t *testing.T, c *Coordinator) {
		a := begin(t, c, log.lease(1), "c1")[0]
		c.End(a, leaseclient.OutcomeCancelled)
		require.True(t, a.AwaitOutcomeStored(t.Context()))

		_, err := log.store.Begin(t.Context(), *delayed)
		assert.Equal(t, leaseclient.CodeDeadlineExceeded, leaseclient.CodeOf(err))
	})
}
