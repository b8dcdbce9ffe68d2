package alerts

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRepeatedTimeoutsShareTheirAlerts(t *testing.T) {
	withBoard(t, "a full prefetch buffer", func(t *testing.T, b *testBoard) {
		b.RecordRepeatedTimeout(TimedOutJob{TargetID: "hanging"})
		b.pass(failingAlertDelay)
		for range 500 {
			b.RecordRepeatedTimeout(TimedOutJob{TargetID: "buffered"})
		}
		b.pass(MinAlertInterval - time.Second)
		require.Len(t, b.alerts, 1)

		b.pass(time.Hour)
		require.Len(t, b.alerts, 2)
		assert.Equal(t, "hanging", b.logs.All()[0].ContextMap()["target_id"])
		assert.EqualValues(t, 500, b.logs.All()[1].ContextMap()["jobs"])

		b.RecordRepeatedTimeout(TimedOutJob{TargetID: "later"})
		b.pass(failingAlertDelay)
		assert.Len(t, b.alerts, 3)
	})
	withBoard(t, "the sidecar stops", func(t *testing.T, b *testBoard) {
		b.RecordRepeatedTimeout(TimedOutJob{TargetID: "hanging"})

		b.Close()

		assert.Equal(t, []string{KindFailing}, b.alerts)
	})
}
