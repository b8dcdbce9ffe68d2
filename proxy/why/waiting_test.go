package why

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

func TestWhyListsTheJobsThatHaveWaitedLongest(t *testing.T) {
	job := func(title string, ageMS int64) roster.WaitingJob {
		return roster.WaitingJob{Job: roster.Job{Title: title}, AgeMS: ageMS}
	}
	backlog := roster.Item{Kind: roster.Waiting, Queue: "jobs", Jobs: 40, Oldest: []roster.WaitingJob{job("b", 8000), job("d", 6000), job("e", 5000), job("f", 4000), job("g", 3000)}}
	single := roster.Item{Kind: roster.Waiting, Queue: "mails", Jobs: 1, Job: roster.Job{Title: "c"}, AgeMS: 7000}
	request := roster.Item{Kind: roster.Waiting, AgeMS: 9000}

	text := printed(t, withReports(Lock{}, "me", backlog, single, request))

	assert.Regexp(t, `waited longest\n.*for 8s +jobs for b\n.*for 7s +mails for c\n.*for d\n.*for e\n.*for f\n +and 36 more jobs\n`, text)
	assert.Empty(t, withReports(Lock{}, "other", backlog, single).FirstWaiting)
}

func TestOnlyAHealthyJobCountsAsJustStarted(t *testing.T) {
	held := func(ms int64, last ...EndedLease) Lock {
		return Lock{Holder: &Holder{Lease: Lease{Token: 5, HeldMS: ms}}, Last: last}
	}
	took := func(ms int64, failure *journal.Row) EndedLease {
		return EndedLease{Lease: Lease{HeldMS: ms}, State: leaseclient.StateReleased, Run: failure}
	}
	first := roster.Item{Kind: roster.AtWorker, Queue: "jobs", Digest: "d1", LeaseID: "lease", Token: 5}
	retry := first
	retry.Repeats = true
	for name, c := range map[string]struct {
		lock Lock
		want bool
	}{
		"a new job":                    {withReports(held(300), "me", first), true},
		"it keeps the key":             {withReports(held(2000), "me", first), false},
		"the key's jobs take long":     {withReports(held(9000, took(5000, nil)), "me", first), true},
		"the key's jobs take hours":    {withReports(held(30_000, took(9e6, nil)), "me", first), false},
		"only a failed job took long":  {withReports(held(9000, took(5000, &journal.Row{})), "me", first), false},
		"a retry":                      {withReports(held(300), "me", retry), false},
		"an unreported job in a burst": {withReports(held(300), "me", roster.Item{Kind: roster.Waiting, Jobs: 9}), true},
		"a lease without a job":        {withReports(held(300), "me"), false},
	} {
		c.lock.justStarted = c.lock.hasJustStarted()

		assert.Equal(t, c.want, c.lock.justStarted, name)
		commands := strings.Join(commandsOf(new(Explainer).advise(c.lock)), "\n")
		_, hasJob := c.lock.Blocker()
		assert.Equal(t, hasJob && !c.want, strings.Contains(commands, "fencerider cancel "), name)
		// The runbook pipes `why` into grep for this command, right after it has sent the job.
		assert.Contains(t, commands, "fencerider lease force-release ", name)
	}
}

func TestStallHidesAKeyOutsideTheScope(t *testing.T) {
	secret := roster.Stall{Queue: "jobs", Identity: leaseclient.Identity{TenantID: "other", TargetID: "secret"}, Holder: "secret"}
	in := &query{
		Explainer: &Explainer{Principal: "me", Covers: func(id leaseclient.Identity) bool { return id.TenantID == "" }},
		answer:    Answer{Locks: []Lock{{Identity: order7}}},
		sidecars:  []roster.Sidecar{{About: roster.About{Principal: "me"}, Activity: roster.Activity{Stalls: []roster.Stall{secret}}}},
	}
	var out strings.Builder

	in.addStalls()

	assert.NoError(t, in.answer.Print(&out, "order-7"))
	assert.Contains(t, out.String(), "order-7 is free, but queue jobs is stalled by a key outside your scope")
	assert.NotContains(t, out.String(), "secret")
}
