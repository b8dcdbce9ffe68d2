package why

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

// lockWithOtherJobs returns the lock of a job at the worker, whose sidecar also reports other items.
func lockWithOtherJobs(restartable bool, others ...roster.Item) Lock {
	own := roster.Item{Kind: roster.AtWorker, Identity: order7, Jobs: 1, Digest: "d1", LeaseID: "lease", Token: 5, Restartable: restartable}
	return withReports(Lock{Holder: &Holder{Lease: Lease{Token: 5}}}, "me", append(others, own)...)
}

func printed(t *testing.T, l Lock) string {
	t.Helper()
	var out strings.Builder
	require.NoError(t, Answer{Locks: []Lock{l}}.Print(&out, "order-7"))
	return out.String()
}

func TestRestartIsOfferedWithItsCostAndIsNoStepOfTheAdvice(t *testing.T) {
	const plain = "fencerider cancel order-7 --job d1 --token 5 --reason stuck"
	other := roster.Item{Kind: roster.AtWorker, Identity: leaseclient.Identity{TargetID: "order-8"}, LeaseID: "other", Jobs: 2}

	l := lockWithOtherJobs(true, other)

	assert.Equal(t, plain, l.Advice[len(l.Advice)-1].Command)
	assert.Regexp(t, plain+`\n.*\(2 with a key.*already acknowledged is lost:\n +`+plain+" --restart-worker\n$", printed(t, l))
	assert.Nil(t, lockWithOtherJobs(false, other).CancelAdvice, "without a supervisor, or with a library")
}

func TestJobBehindStaleAttemptMayNotHaveStarted(t *testing.T) {
	const offer = "--restart-worker"
	order8 := leaseclient.Identity{TargetID: "order-8"}
	for name, c := range map[string]struct {
		lost roster.Item
		want string
	}{
		"on an open channel":  {roster.Item{Identity: order8}, "may not have started yet, because its worker may still be running a stale attempt for order-8"},
		"out of scope":        {roster.Item{Identity: leaseclient.Identity{TenantID: "other", TargetID: "order-8"}}, "a stale attempt for another key"},
		"on a closed channel": {roster.Item{Identity: order8, LeftMS: 1000}, offer},
		"a library stops it":  {roster.Item{Identity: order8, Reason: jobs.ReasonStaleStopping}, offer},
	} {
		c.lost.Kind = roster.Stale

		text := printed(t, lockWithOtherJobs(true, c.lost))

		assert.Contains(t, text, c.want, name)
		assert.Equal(t, c.want == offer, strings.Contains(text, offer), name)
	}
}

func TestAdviceOnAHungJobSaysWhichStepsRunItAgain(t *testing.T) {
	l := lockWithOtherJobs(false)

	assert.Contains(t, l.Advice[0].Text, "the `cancel` command below")
	assert.Contains(t, l.Advice[1].Text, "The job is then retried")
}

func TestKeyOfACrashingJobIsNotSimplyFree(t *testing.T) {
	row := journal.Row{Lock: order7, Outcome: jobs.Requeued, Cause: jobs.ChannelClosed, Digest: "d1", Tokens: []uint64{4}}
	after := func(runs int64) string {
		row.Times = runs
		return printed(t, withReports(Lock{Last: []EndedLease{{Lease: Lease{Token: 4}}}, Failed: []journal.Row{row}}, "me"))
	}

	assert.Regexp(t, "^order-7 is free\n", after(10))
	assert.Regexp(t, "^order-7 is free only between attempts", after(11))
}
