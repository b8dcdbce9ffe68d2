package fence

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// slowReplayer needs the whole arrival bound before it can send anything. It calls meanwhile first.
func slowReplayer(sent *recorder, meanwhile func()) Replayer {
	return replayerFunc(func(ctx context.Context, entries []leaseclient.Entry, claim Claim) ([]leaseclient.Outcome, error) {
		meanwhile()
		advance(bound)
		return sent.Settle(ctx, entries, claim)
	})
}

func TestSettlerSendsNoForgottenCommitAfterThePause(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		sent, forgetTheLease := &recorder{}, b.server.Backup()
		c, _ := b.coordinator(t, slowReplayer(sent, forgetTheLease), -1)

		got := c.Abandon(begin(t, c, b.acquire(t, "one"), "c1")...).Wait(t.Context())

		assert.Empty(t, sent.settled())
		assert.Equal(t, []leaseclient.Outcome{leaseclient.OutcomeUnknown}, got)
	})
}

func TestSettlementProgressesWithAServerThatNeedsTheWholeBound(t *testing.T) {
	virtual(t, func(t *testing.T, b *fixture) {
		dead, stop := b.coordinator(t, nil, -1)
		l, sent := b.acquire(t, "one"), &recorder{}
		begin(t, dead, l, "left1", "left2")
		stop()
		c, _ := b.coordinator(t, slowReplayer(sent, func() {}), -1)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c.Abandon(begin(t, c, l, "own")...).Wait(ctx)

		assert.Equal(t, []string{"left1", "left2", "own"}, sent.settled())
	})
}
