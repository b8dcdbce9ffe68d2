package deadletters

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// newRepublishedFixture returns a shared dead-letter queue whose letters have only expired, each in the queue
// that is named like its ID.
func newRepublishedFixture(t *testing.T, queues ...string) *fixture {
	t.Helper()
	var messages []testMessage
	for _, queue := range queues {
		messages = append(messages, testMessage{id: queue, deaths: []death{died(queue, "expired", hour(9))}})
	}
	f := newFixture(t, messages...)
	f.DeadQueue = "dlq"
	f.leadsTo = map[string][]string{"wait": {"jobs"}, "shared wait": {"jobs", "mails"}, "mails": {"dlq"}}
	return f
}

func TestRepublishedJobBelongsToQueueBehindDelayQueue(t *testing.T) {
	f := newRepublishedFixture(t, "mails", "wait", "shared wait")
	f.addFailure("order-1", "KeyError", "wait", "digest with the key after the delay")

	assert.Equal(t, []string{"", "order-1 KeyError", ""}, f.listedFailures(t))
	require.NoError(t, f.ResendMatching(t.Context(), Filter{}))

	assert.Equal(t, []int{1}, f.changed)
	assert.Regexp(t, `source queue is unknown: 1; .*--id\n$`, f.remarks.String())
}

func TestRepublishedJobBelongsToQueueWhereItFailedAfterDelay(t *testing.T) {
	f := newRepublishedFixture(t, "deleted", "shared wait", "mails")
	for id, at := range map[string]int{"deleted": 10, "shared wait": 8, "mails": 10} {
		f.addFailure("order-1", "KeyError", id, "").At = leaseclient.StoreTime(hour(at).UnixMilli())
	}

	assert.Equal(t, []string{"order-1 KeyError", "", ""}, f.listedFailures(t))
	require.NoError(t, f.ResendMatching(t.Context(), Filter{}))

	assert.Equal(t, []int{0}, f.changed)
}

func TestResendFailsIfAllMessagesAreUncertain(t *testing.T) {
	assert.Regexp(t, "(?s)nothing was changed.*unknown: 1", newRepublishedFixture(t, "deleted").ResendMatching(t.Context(), Filter{}))
	assert.NoError(t, newRepublishedFixture(t, "mails").ResendMatching(t.Context(), Filter{}))
}

func TestIDSelectsPossiblyRepublishedJobButNotForeignJob(t *testing.T) {
	f := newRepublishedFixture(t, "mails", "deleted")

	require.ErrorContains(t, f.ApplyToIDs(t.Context(), Resend, []string{"mails"}), "from a different queue, mails")
	require.NoError(t, f.ApplyToIDs(t.Context(), Resend, []string{"deleted"}))

	assert.Equal(t, []int{1}, f.changed)
}
