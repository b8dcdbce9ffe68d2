package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

func TestWaitingWithSenderOmitsOtherJobs(t *testing.T) {
	withReplicas(t, func(all *replicas, a, _ *replica) {
		key := fencetest.Ref("target", 0).Identity
		add := func(digest string, sender jobs.Sender) delivery {
			request := jobs.Request{Decision: policy.Decision{Identity: key, OnePerKey: true}, Queue: "q", Digest: digest, Sender: sender}
			return delivery{a.table.Add(request), a, digest}
		}
		caller, publisher := jobs.Sender{WantsReply: true}, jobs.Sender{LeaseID: "lease"}
		add("at the worker", caller).starts()
		add("call", caller)
		add("without a sender", jobs.Sender{})
		add("follow-up", publisher)
		time.Sleep(2 * time.Second) // virtual time

		require.Equal(all.t, []jobs.Status{
			{State: jobs.Waiting, Identity: key, Queue: "q", AgeMS: 2000, Sender: caller},
			{State: jobs.Waiting, Identity: key, Queue: "q", AgeMS: 2000, Sender: publisher},
		}, a.table.WaitingWithSender())
	})
}
