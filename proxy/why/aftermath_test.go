package why

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

// afterFailure returns the answer for a key whose job failed under token 4, and whose latest lease
// has the given token.
func afterFailure(t *testing.T, outcome jobs.Outcome, latestToken uint64, freeFor time.Duration) string {
	t.Helper()
	row := journal.Row{
		Lock: order7, Outcome: outcome, Digest: "d1", Times: 21, Tokens: []uint64{4}, At: 1000, Label: jobs.Label{Queue: "jobs", MessageID: "id-1"},
	}
	latest := EndedLease{Lease: Lease{Token: latestToken, AcquiredAt: 900}, State: leaseclient.StateReleased}
	if latestToken != 4 {
		latest.AcquiredAt = 2000
	}
	l := Lock{Failed: []journal.Row{row}, Last: []EndedLease{latest}, SinceLastMS: freeFor.Milliseconds()}
	l.addToLeases(row)
	if outcome == jobs.Requeued {
		l.Failing = &roster.FailingJob{Digest: "d1", Requeues: 10}
	}
	var text strings.Builder
	require.NoError(t, Answer{Locks: []Lock{withReports(l, "me")}}.Print(&text, "order-7"))
	return text.String()
}

func TestRequeuedJobThatHasNotComeBackIsSoughtAmongTheDeadLetters(t *testing.T) {
	const blocks, search = "blocks the key's later jobs", "fencerider dead-letters list jobs"

	assert.NotContains(t, afterFailure(t, jobs.Requeued, 5, 0), search, "its next attempt is about to start")
	assert.Contains(t, afterFailure(t, jobs.Requeued, 5, 0), blocks)

	assert.Regexp(t, "(?s)may have left its queue.*"+search, afterFailure(t, jobs.Requeued, 4, time.Minute))
	assert.Contains(t, afterFailure(t, jobs.Requeued, 4, time.Minute), blocks, "its worker may be restarting")

	assert.Contains(t, afterFailure(t, jobs.Requeued, 5, time.Minute), search)
	assert.NotContains(t, afterFailure(t, jobs.Requeued, 5, time.Minute), blocks, "later jobs have run")
}

func TestKeyThatWasLeasedSinceItsFailureSaysSo(t *testing.T) {
	const recovered = "no failure was recorded"

	assert.Contains(t, afterFailure(t, jobs.Rejected, 5, time.Minute), recovered)
	assert.NotContains(t, afterFailure(t, jobs.Rejected, 4, time.Minute), recovered)
	assert.NotContains(t, afterFailure(t, jobs.Rejected, 5, 0), recovered, "the journal may be behind")
}

func TestJobThatIsRequeuedRepeatedlyCanBeCancelledBeforeItsAttemptIsReported(t *testing.T) {
	row := journal.Row{Lock: order7, Outcome: jobs.Requeued, Digest: "d1", Times: oftenRequeued, Tokens: []uint64{4}}

	l := withReports(Lock{Holder: &Holder{Lease: Lease{Token: 5}}, Last: []EndedLease{{Lease: Lease{Token: 4}}}, Failed: []journal.Row{row}}, "me")

	assert.Contains(t, commandsOf(l.Advice), "fencerider cancel order-7 --job d1 --reason stuck")
	assert.False(t, l.hasJustStarted())
}

func TestJobThatWaitsForItsOwnRetryCanBeRevoked(t *testing.T) {
	const revoke, maybeRevoked = "control revoke id-1", "or was revoked"

	assert.Contains(t, afterFailure(t, jobs.Retried, 4, 0), revoke)
	assert.NotContains(t, afterFailure(t, jobs.Rejected, 4, 0), revoke)

	assert.NotContains(t, afterFailure(t, jobs.Retried, 5, time.Minute), revoke)
	assert.Contains(t, afterFailure(t, jobs.Retried, 5, time.Minute), maybeRevoked)
	assert.NotContains(t, afterFailure(t, jobs.Rejected, 5, time.Minute), maybeRevoked)
}

func TestRetryThatIsRunningIsNotOfferedForRevocation(t *testing.T) {
	l := Lock{Last: []EndedLease{{Run: &journal.Row{Outcome: jobs.Retried}}}}
	require.NotEmpty(t, adviseRetry(l))

	l.Holder = &Holder{}

	assert.Empty(t, adviseRetry(l))
}

func TestJobThatADeployInterruptedIsNotInALoop(t *testing.T) {
	row := journal.Row{Lock: order7, Outcome: jobs.Requeued, Cause: jobs.ChannelClosed, Digest: "d1", Times: oftenRequeued, Tokens: []uint64{4}}

	l := withReports(Lock{Holder: &Holder{Lease: Lease{Token: 5}}, Last: []EndedLease{{Lease: Lease{Token: 4}}}, Failed: []journal.Row{row}}, "me")

	assert.Empty(t, adviseCancel(l))
}

func TestAnotherOwnersLeaseIsNoSignOfRecovery(t *testing.T) {
	l := Lock{Failed: []journal.Row{{}}, Last: []EndedLease{{State: leaseclient.StateReleased}}, SinceLastMS: time.Minute.Milliseconds()}
	require.True(t, l.wasLeasedSinceFailures())

	l.Last[0].Other = true

	assert.False(t, l.wasLeasedSinceFailures())
}

func TestLookupByJobIDAlsoSaysWhatBecameOfTheKey(t *testing.T) {
	rows := []journal.Row{{Lock: order7, Outcome: jobs.Rejected}}
	l := Lock{Identity: order7, Failed: rows, Last: []EndedLease{{State: leaseclient.StateReleased}}, SinceLastMS: time.Minute.Milliseconds()}
	var text strings.Builder

	require.NoError(t, Answer{Job: &Job{Failed: rows}, Locks: []Lock{l}}.Print(&text, "id-1"))

	assert.Contains(t, text.String(), "no failure was recorded")
	assert.NotContains(t, text.String(), "failed attempts")
}
