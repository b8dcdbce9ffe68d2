package alerts

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobsThatWereGivenUpShowForADay(t *testing.T) {
	withBoard(t, "a bad deploy, and a later job", func(t *testing.T, b *watched) {
		for n := range 13 {
			b.RecordGivenUp(GivenUpJob{TargetID: strconv.Itoa(n)})
		}
		b.pass(23 * time.Hour)
		b.RecordGivenUp(GivenUpJob{TargetID: "later"})

		latest, total := b.GivenUp()
		require.Len(t, latest, maxGivenUp)
		assert.Equal(t, "later", latest[0].TargetID)
		assert.Equal(t, 14, total)

		b.pass(2 * time.Hour)

		latest, total = b.GivenUp()
		assert.Len(t, latest, 1)
		assert.Equal(t, 1, total)
	})
}
