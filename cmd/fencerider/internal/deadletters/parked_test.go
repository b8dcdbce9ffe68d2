package deadletters

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// newParked returns a shared dead-letter queue whose letters have only expired, each in the queue
// that is named like its ID.
func newParked(t *testing.T, queues ...string) *fixture {
	t.Helper()
	var letters []given
	for _, queue := range queues {
		letters = append(letters, given{id: queue, deaths: []death{died(queue, "expired", hour(9))}})
	}
	f := newFixture(t, letters...)
	f.DeadQueue = "dlq"
	f.leadsTo = map[string][]string{"wait": {"jobs"}, "shared wait": {"jobs", "mails"}, "mails": {"dlq"}}
	return f
}

func TestParkedJobBelongsToTheQueueBehindItsDelayQueue(t *testing.T) {
	f := newParked(t, "mails", "wait", "shared wait")
	f.fails("order-1", "KeyError", "wait", "digest with the key after the delay")

	assert.Equal(t, []string{"", "order-1 KeyError", ""}, f.shows(t))
	require.NoError(t, f.ResendFitting(t.Context(), Filter{}))

	assert.Equal(t, []int{1}, f.changed)
	assert.Regexp(t, `which queue they belong to: 1; .*--id\n$`, f.remarks.String())
}

func TestParkedJobBelongsToTheQueueInWhichItFailedAfterItsDelay(t *testing.T) {
	f := newParked(t, "deleted", "shared wait", "mails")
	for id, at := range map[string]int{"deleted": 10, "shared wait": 8, "mails": 10} {
		f.fails("order-1", "KeyError", id, "").At = leaseclient.StoreTime(hour(at).UnixMilli())
	}

	assert.Equal(t, []string{"order-1 KeyError", "", ""}, f.shows(t))
	require.NoError(t, f.ResendFitting(t.Context(), Filter{}))

	assert.Equal(t, []int{0}, f.changed)
}

func TestResendFailsIfItLeavesOnlyLettersInDoubt(t *testing.T) {
	assert.Regexp(t, "(?s)nothing was changed.*belong to: 1", newParked(t, "deleted").ResendFitting(t.Context(), Filter{}))
	assert.NoError(t, newParked(t, "mails").ResendFitting(t.Context(), Filter{}))
}

func TestIDTakesAJobThatMayBeParkedButNoForeignOne(t *testing.T) {
	f := newParked(t, "mails", "deleted")

	require.ErrorContains(t, f.ChangeNamed(t.Context(), Resend, []string{"mails"}), "has died in the queue mails")
	require.NoError(t, f.ChangeNamed(t.Context(), Resend, []string{"deleted"}))

	assert.Equal(t, []int{1}, f.changed)
}
