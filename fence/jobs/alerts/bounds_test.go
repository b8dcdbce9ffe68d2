package alerts

import (
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

func TestBoardIsBounded(t *testing.T) {
	withBoard(t, "further hints are left out", func(t *testing.T, b *watched) {
		p := &policy.Policy{}

		for i := range maxHints + 1 {
			b.Advise(p, policy.Hint{Line: strconv.Itoa(i)}, Write{})
		}

		assert.Len(t, b.Hints(p), maxHints)
	})
	withBoard(t, "older lost results are only counted", func(t *testing.T, b *watched) {
		for range MaxLostResults + 1 {
			b.ChargeFinished(Write{}, Of(Write{}))
		}

		require.Len(t, b.LostResults(), MaxLostResults)
		assert.Equal(t, MaxLostResults+1, b.LostResults()[0].Number)
	})
	withBoard(t, "further jobs are only counted", func(t *testing.T, b *watched) {
		refusal := Of(Write{}, ship)
		refusal.AddSuspects(slices.Repeat([]Label{bill}, maxSuspects)...)

		b.ChargeFinished(Write{}, refusal)

		require.Len(t, b.LostResults(), 1)
		assert.Len(t, b.LostResults()[0].Jobs, maxSuspects)
		assert.Equal(t, 1, b.LostResults()[0].MoreJobs)
	})
}

func TestNoWriteClearsTheRefusalThatOverflowsAList(t *testing.T) {
	all := slices.Repeat(Refusals{{Refusal: Of(Write{})}}, maxRefusals)

	all.Add(Of(Write{Key: "k"}))
	assert.Len(t, all, maxRefusals)

	all.Forget("k")
	assert.Len(t, all, maxRefusals)
}

func TestCountOfSupersededRunsBeginsAgainAfterTooManyMessages(t *testing.T) {
	for name, c := range map[string]struct{ others, alerts int }{
		"all fit":      {maxSuperseded - 1, 1},
		"one too many": {maxSuperseded, 0},
	} {
		withBoard(t, name, func(t *testing.T, b *watched) {
			for run := range uint64(supersededRuns - 1) {
				b.Superseded(ship, "a", "message", run+1)
			}
			for i := range c.others {
				b.Superseded(ship, "a", strconv.Itoa(i), 1)
			}

			b.Superseded(ship, "a", "message", supersededRuns)

			assert.Len(t, b.alerts, c.alerts)
		})
	}
}

func TestBulkTakesOneEntryOfAJobsList(t *testing.T) {
	const documents = 2 * maxRefusals
	var all Refusals
	bulk := NewBulk(make([]string, documents))

	for n := range documents {
		all.Add(OfLeased(Write{Key: strconv.Itoa(n), TargetID: strconv.Itoa(n), Bulk: bulk}, ship))
	}

	assert.Len(t, all, 1)
}
