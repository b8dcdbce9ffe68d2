package alerts

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMaxRequeuesJobsAreShownForADay(t *testing.T) {
	withBoard(t, "a bad deploy, and a later job", func(t *testing.T, b *testBoard) {
		for n := range 13 {
			b.RecordMaxRequeues(MaxRequeuesJob{TargetID: strconv.Itoa(n)})
		}
		b.pass(23 * time.Hour)
		b.RecordMaxRequeues(MaxRequeuesJob{TargetID: "later"})

		latest, total := b.MaxRequeuesJobs()
		require.Len(t, latest, maxListedRejections)
		assert.Equal(t, "later", latest[0].TargetID)
		assert.Equal(t, 14, total)

		b.pass(2 * time.Hour)

		latest, total = b.MaxRequeuesJobs()
		assert.Len(t, latest, 1)
		assert.Equal(t, 1, total)
	})
}
