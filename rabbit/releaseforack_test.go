package rabbit

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// idleJob is a job whose release always succeeds.
type idleJob struct{ jobs.Job }

func (idleJob) ReleaseForAck(context.Context) bool { return true }

// jobsAtWorker has a job at the worker for each lease but the one named "other".
type jobsAtWorker struct{ jobs.Scheduler }

func (jobsAtWorker) HasJob(leaseID string) bool { return leaseID != "other" }

func TestOnlyALoneAcknowledgementTriesTheRelease(t *testing.T) {
	t.Parallel()
	reply := func(m wire.Method, job jobs.Job) command {
		return command{channel: 1, method: m, ack: &dispatch.AckGroup{Delivery: &dispatch.Delivery{Job: job}}}
	}
	publish := func(channel uint16) command {
		return command{channel: channel, method: wire.BasicPublish, publish: &settle.Message{}}
	}
	ack, ofJob := reply(wire.BasicAck, idleJob{}), admission{group: &group{}}
	for name, c := range map[string]struct {
		commands []command
		// first is the admission of the first command.
		first admission
		at    []int
		want  bool
	}{
		"alone":                               {[]command{ack}, ofJob, []int{0}, true},
		"beside that of another lease":        {[]command{ack, ack}, ofJob, []int{1}, true},
		"beside that of its lease":            {[]command{ack, ack}, ofJob, []int{0, 1}, false},
		"behind a publish of another job":     {[]command{publish(2), ack}, ofJob, []int{1}, true},
		"behind a publish under its lease":    {[]command{publish(2), ack}, ofJob, []int{0, 1}, false},
		"behind a publish on its channel":     {[]command{publish(1), ack}, ofJob, []int{1}, false},
		"behind a publish without a lease":    {[]command{publish(2), ack}, admission{needsNoLease: true}, []int{1}, false},
		"behind a publish that acquires":      {[]command{publish(2), ack}, admission{group: &group{}, decision: policy.Decision{OnWrite: true}}, []int{1}, false},
		"behind a publish of no job":          {[]command{publish(2), ack}, admission{group: &group{}, ref: leaseclient.Ref{LeaseID: "other"}}, []int{1}, false},
		"behind the end of a transaction":     {[]command{{channel: 2, method: wire.TxCommit}, ack}, admission{}, []int{1}, false},
		"before a publish for the next batch": {[]command{ack, ack, publish(2)}, ofJob, []int{0}, false},
		"a rejection":                         {[]command{reply(wire.BasicReject, idleJob{})}, ofJob, []int{0}, false},
		"no job":                              {[]command{reply(wire.BasicAck, nil)}, ofJob, []int{0}, false},
	} {
		b, g := &batch{commands: c.commands, admissions: []admission{c.first, {}}}, &group{indexes: c.at}
		g.canReleaseForAck = b.canReleaseForAck(g, jobsAtWorker{})
		assert.Equal(t, c.want, b.tryReleaseForAck(t.Context(), g), name)
		assert.Equal(t, c.want, b.admissions[c.at[0]].leaseReleased, "%s: the admission", name)
	}
}
