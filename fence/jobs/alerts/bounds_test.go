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
	withBoard(t, "further hints are left out", func(t *testing.T, b *testBoard) {
		p := &policy.Policy{}

		for i := range maxHints + 1 {
			b.Advise(p, policy.Hint{Change: strconv.Itoa(i)}, Write{})
		}

		assert.Len(t, b.Hints(p), maxHints)
	})
	withBoard(t, "older dropped results are only counted", func(t *testing.T, b *testBoard) {
		for range MaxDroppedResults + 1 {
			b.AttributeToFinished(Write{}, NewRefusal(Write{}))
		}

		require.Len(t, b.DroppedResults(), MaxDroppedResults)
		assert.Equal(t, MaxDroppedResults+1, b.DroppedResults()[0].Number)
	})
	withBoard(t, "further jobs are only counted", func(t *testing.T, b *testBoard) {
		refusal := NewRefusal(Write{}, ship)
		refusal.AddSuspects(slices.Repeat([]Label{bill}, maxSuspects)...)

		b.AttributeToFinished(Write{}, refusal)

		require.Len(t, b.DroppedResults(), 1)
		assert.Len(t, b.DroppedResults()[0].Jobs, maxSuspects)
		assert.Equal(t, 1, b.DroppedResults()[0].MoreJobs)
	})
}

func TestNoWriteClearsTheRefusalThatOverflowsAList(t *testing.T) {
	all := slices.Repeat(Refusals{{Refusal: NewRefusal(Write{})}}, maxRefusals)

	all.Add(NewRefusal(Write{Key: "k"}))
	assert.Len(t, all, maxRefusals)

	all.Forget("k")
	assert.Len(t, all, maxRefusals)
}

func TestCountOfSupersededAttemptsBeginsAgainAfterTooManyMessages(t *testing.T) {
	for name, c := range map[string]struct{ others, alerts int }{
		"all fit":      {maxSuperseded - 1, 1},
		"one too many": {maxSuperseded, 0},
	} {
		withBoard(t, name, func(t *testing.T, b *testBoard) {
			for run := range uint64(supersededThreshold - 1) {
				b.RecordSuperseded(ship, "a", "message", run+1)
			}
			for i := range c.others {
				b.RecordSuperseded(ship, "a", strconv.Itoa(i), 1)
			}

			b.RecordSuperseded(ship, "a", "message", supersededThreshold)

			assert.Len(t, b.alerts, c.alerts)
		})
	}
}

func TestBulkTakesOneEntryOfAJobsList(t *testing.T) {
	const documents = 2 * maxRefusals
	var all Refusals
	bulk := NewBulk(make([]string, documents))

	for n := range documents {
		all.Add(NewLeasedRefusal(Write{Key: strconv.Itoa(n), TargetID: strconv.Itoa(n), Bulk: bulk}, ship))
	}

	assert.Len(t, all, 1)
}
