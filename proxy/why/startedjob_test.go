package why

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

var order7 = leaseclient.Identity{TargetID: "order-7"}

// withReports completes a lock as an inquiry of the owner "me" does.
func withReports(l Lock, owner string, items ...roster.Item) Lock {
	l.Identity = order7
	in := &query{Explainer: &Explainer{Principal: "me", Covers: func(id leaseclient.Identity) bool { return id.TenantID == "" }}}
	report := roster.Sidecar{About: roster.About{Principal: owner}, Activity: roster.Activity{Items: items}}
	for _, item := range items {
		if item.Identity.TargetID == "" || item.Identity == order7 {
			in.addItem(&l, report, item)
		}
	}
	l.forgetEndedJob()
	l.addUnreportedJobs()
	l.Advice = in.advise(l)
	l.CancelAdvice = adviseBeforeCancel(l)
	l.OlderJobAdvice = l.olderJobAdvice()
	return l
}

func TestAdviceCancelsOnlyJobThatBlocksKey(t *testing.T) {
	const (
		none    = ""
		between = "fencerider cancel order-7 --job d1 --reason stuck"
		running = "fencerider cancel order-7 --job d1 --token 5 --reason stuck"
	)
	held := func() *Holder { return &Holder{Lease: Lease{Token: 5}} }
	last := []EndedLease{{Lease: Lease{Token: 4}}}
	row := func(outcome jobs.Outcome, token uint64) journal.Row {
		return journal.Row{Lock: order7, Outcome: outcome, Digest: "d1", Tokens: []uint64{token}}
	}
	inHand := roster.Item{Kind: roster.AtWorker, Digest: "d1", LeaseID: "lease", Token: 5}
	waiting := roster.Item{Kind: roster.Waiting, Digest: "d1", Repeats: true}
	otherWaiting := roster.Item{Kind: roster.Waiting, Digest: "d2", Repeats: true}
	failing := &roster.FailingJob{Digest: "d1", Requeues: 9}
	crashes := []journal.Row{{Lock: order7, Outcome: jobs.Requeued, Cause: jobs.ChannelClosed, Digest: "d1", Times: 11, Tokens: []uint64{4}}}
	heldLong := &Holder{Lease: Lease{Token: 5, HeldMS: roster.MaxReportDelay.Milliseconds()}}
	for name, c := range map[string]struct {
		lock Lock
		want string
	}{
		"it runs":                         {withReports(Lock{Holder: held()}, "me", otherWaiting, inHand), running},
		"its report is outdated":          {withReports(Lock{Holder: &Holder{Lease: Lease{Token: 6}}}, "me", inHand), none},
		"it is another owner's":           {withReports(Lock{Holder: held()}, "other", inHand), none},
		"an earlier release runs it":      {withReports(Lock{Holder: held()}, "me", roster.Item{Kind: roster.AtWorker, Token: 5}), none},
		"its next run is held back":       {withReports(Lock{}, "me", waiting), between},
		"it waits behind an unknown run":  {withReports(Lock{Holder: held()}, "me", waiting), none},
		"its runs are too short":          {withReports(Lock{Holder: held(), Failing: failing}, "me"), between},
		"it crashes its worker at once":   {withReports(Lock{Holder: held(), Last: last, Failed: crashes}, "me"), between},
		"a long run follows its crashes":  {withReports(Lock{Holder: heldLong, Last: last, Failed: crashes}, "me"), none},
		"it is back in its queue":         {withReports(Lock{Last: last, Failed: []journal.Row{row(jobs.Requeued, 4)}}, "me"), between},
		"it has exceeded its time":        {withReports(Lock{Last: last, Failed: []journal.Row{row(jobs.Repeated, 4)}}, "me"), between},
		"a later run may have finished":   {withReports(Lock{Last: last, Failed: []journal.Row{row(jobs.Requeued, 3)}}, "me"), none},
		"another sidecar has rejected it": {withReports(Lock{Last: last, Failing: failing, Failed: []journal.Row{row(jobs.Rejected, 0), row(jobs.Requeued, 4)}}, "me"), none},
	} {
		got := none
		for _, a := range adviseCancel(c.lock) {
			got = a.Command
		}

		assert.Equal(t, c.want, got, name)
		assert.Subset(t, c.lock.Advice, adviseCancel(c.lock), name)
	}
}

func TestEarlierFailureIsNotMistakenForEqualJobsFirstAttempt(t *testing.T) {
	earlier := journal.Row{Lock: order7, Outcome: jobs.Requeued, Digest: "d1", Tokens: []uint64{3}}

	l := withReports(Lock{Holder: &Holder{Lease: Lease{Token: 5}}, Failed: []journal.Row{earlier}}, "me",
		roster.Item{Kind: roster.AtWorker, Digest: "d1", LeaseID: "lease", Token: 5})

	assert.Equal(t, []StartedJob{{Digest: "d1", LeaseID: "lease", Token: 5}}, l.Begun)
}

func TestAdviceForAFailingJobKeepsTheRemedyThatNeedsNoOperator(t *testing.T) {
	l := withReports(Lock{Failing: &roster.FailingJob{Digest: "d1", Requeues: 9, Countable: true}}, "me")

	assert.Regexp(t, "add max_requeues.*fencerider cancel order-7", fmt.Sprint(l.Advice))
}

func TestCancelAdviceKeepsOrderOfOtherAdvice(t *testing.T) {
	lock := Lock{Holder: &Holder{Lease: Lease{LeaseID: "lease", Token: 5}}, LostResults: []SidecarItem{{}}}
	without := withReports(lock, "me")

	l := withReports(lock, "me", roster.Item{Kind: roster.AtWorker, Digest: "d1", LeaseID: "lease", Token: 5})

	assert.Len(t, l.Advice, len(without.Advice)+1)
	assert.Equal(t, commandsOf(append(without.Advice, adviseCancel(l)...)), commandsOf(l.Advice))
}

func TestCrashLoopAdviceKeepsOrderOfOtherAdvice(t *testing.T) {
	lock := Lock{Holder: &Holder{Lease: Lease{LeaseID: "lease", Token: 5}}}
	secondRun := roster.Item{Kind: roster.AtWorker, Digest: "d1", LeaseID: "lease", Token: 5, Repeats: true}
	without := withReports(lock, "me")
	lock.Failed = []journal.Row{{Lock: order7, Outcome: jobs.Requeued, Cause: jobs.ChannelClosed, Digest: "d1", Times: 29}}

	l := withReports(lock, "me", secondRun)

	assert.Contains(t, fmt.Sprint(l.Advice), "crashes its worker")
	assert.Equal(t, commandsOf(without.Advice), commandsOf(l.Advice[:len(without.Advice)]))
}

func commandsOf(steps []Advice) (commands []string) {
	for _, a := range steps {
		commands = append(commands, a.Command)
	}
	return commands
}

func TestCancelledJobShowsItsReason(t *testing.T) {
	row := journal.Row{Outcome: jobs.Rejected, Cause: jobs.Cancelled, Refusal: "stuck"}

	assert.Equal(t, "rejected (cancelled)", OutcomeText(row))
	assert.Equal(t, "an operator cancelled the job: stuck", Reason(row))
}

func TestStartedJobGetsVHostFromEachSource(t *testing.T) {
	lock := Lock{
		Failing: &roster.FailingJob{Digest: "d2", VHost: "failing", Requeues: 9},
		Failed:  []journal.Row{{Lock: order7, Outcome: jobs.Requeued, Digest: "d3", VHost: "journal"}},
	}

	l := withReports(lock, "me", roster.Item{Kind: roster.Waiting, Digest: "d1", VHost: "item", Repeats: true})

	var vhosts []string
	for _, b := range l.Begun {
		vhosts = append(vhosts, b.VHost)
	}
	assert.Equal(t, []string{"item", "failing", "journal"}, vhosts)
}

func TestRejectedJobIsNoLongerSaidToBlockItsKey(t *testing.T) {
	requeued := journal.Row{Lock: order7, Outcome: jobs.Requeued, Digest: "d1"}
	cancelled := journal.Row{Lock: order7, Outcome: jobs.Rejected, Cause: jobs.Cancelled, Digest: "d1"}
	adviceAfter := func(digest string, newestFirst ...journal.Row) string {
		return fmt.Sprint(withReports(Lock{Failing: &roster.FailingJob{Digest: digest, Requeues: 9}, Failed: newestFirst}, "me").Advice)
	}

	assert.NotContains(t, adviceAfter("d1", cancelled, requeued), "on every attempt")
	assert.Contains(t, adviceAfter("d1", requeued, cancelled), "on every attempt", "it was resent, and fails again")
	assert.Contains(t, adviceAfter("", journal.Row{Lock: order7, Outcome: jobs.Rejected}), "on every attempt", "it may be another job")
}
