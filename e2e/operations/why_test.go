package operations

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// queueWorld is a world whose identities come from the queue example's policy alone.
func queueWorld(t *testing.T) *harness.World {
	t.Helper()
	w := harness.NewWorld(t)
	w.UseQueueExample("jobs")
	w.Settings = []string{
		"FENCERIDER_LEASE_TENANT_ID=", "FENCERIDER_LEASE_PROGRAM_ID=", "FENCERIDER_LEASE_TARGET_NAMESPACE=", "FENCERIDER_LEASE_ACTOR_NAME=", "FENCERIDER_TTL_DEFAULT=1m",
	}
	return w
}

func TestWhyNamesHolderWaiterAndWriter(t *testing.T) {
	t.Parallel()
	const target, job = "https://example.com/A?b", `{"target_id":"https://example.com/A?b"}`
	w := queueWorld(t)
	consume := func(message amqp091.Publishing) (*harness.Sidecar, <-chan amqp091.Delivery) {
		s := w.Start("guarded")
		s.WaitReady()
		ch := s.Worker().Channel
		message.Body = []byte(job)
		require.NoError(t, errors.Join(ch.Qos(1, 0, false), w.Channel.Publish("", w.Queue, false, false, message)))
		jobs, err := ch.Consume(w.Queue, "", false, false, false, false, nil)
		require.NoError(t, err)
		return s, jobs
	}
	a, jobsOfA := consume(amqp091.Publishing{MessageId: "unused", Headers: amqp091.Table{"task": "tasks.ship", "id": "t-1"}})
	first := harness.Receive(t, "the first job", jobsOfA)
	a.MustPut("page", job)
	b, jobsOfB := consume(amqp091.Publishing{MessageId: "m-2"})
	leasetest.Eventually(t, "the wait is measured", func() bool { return b.Metric("fencerider_target_wait_seconds") > 1.5 })
	if age, awaited := a.Metric("fencerider_lease_oldest_seconds"), b.Metric("fencerider_targets_awaited"); age < 1.5 || awaited != 1 {
		t.Errorf("the lease is %v s old, and %v targets are waited for", age, awaited)
	}
	harness.WaitForCommandOutput(b, "status", "ready; the sidecar has been waiting", "waiting for leases held by others", "(id m-2)")
	harness.WaitForCommandOutput(b, "why "+target, "is held by "+harness.ProcessLabel(a), "a job from the queue "+w.Queue+" (tasks.ship, id t-1)", "waiting "+harness.ProcessLabel(b),
		"1 job from "+w.Queue+":", "; oldest job (id m-2)",
		fmt.Sprintf("fencerider lease force-release %s --token 1", first.Headers["x-fencerider-job-lease"]))
	file, _ := os.ReadFile(w.Policy)
	harness.WaitForCommandOutput(a, "sidecars", fmt.Sprintf("%.6x", sha256.Sum256(file)), "ago 1 0 ready", "ago 0 1 ready")

	require.NoError(t, first.Ack(false))
	harness.Receive(t, "the second job", jobsOfB)
	if n := b.Metric("fencerider_targets_awaited"); n != 0 {
		t.Errorf("%v targets are waited for after the grant", n)
	}
	a.Stop()
	harness.WaitForCommandOutput(b, "why "+w.DB+"/page", "was written by "+harness.ProcessLabel(a)+", gone)", "is held by "+harness.ProcessLabel(b), "last leases token 1 "+harness.ProcessLabel(a))
	w.Direct(http.MethodPut, "/plain", `{}`, http.StatusCreated)
	harness.WaitForCommandOutput(b, "why --document "+w.DB+"/plain", "has no stamp")
	for command, want := range map[string]int{"why unknown": 0, "why --document " + w.DB + "/absent": 8, "why --document " + w.DB + "/_changes": 2, "why --document unfenced/a": 2} {
		n, text := harness.RunSocketCommand(b, command)
		assert.Equal(t, want, n, "%s: %s", command, text)
	}
	// The settings serve when no sidecar is left.
	b.SignalAndWait(syscall.SIGKILL)
	n, text := b.RunCommand("why", target)
	assert.Zero(t, n, text)
	assert.Contains(t, text, "is held by "+harness.ProcessLabel(b))
}

func TestWhyHidesOtherOwnersAndScopes(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Settings = []string{"FENCERIDER_TTL_DEFAULT=1m", "FENCERIDER_ARRIVAL_BOUND=30s"}
	other := w.Start("guarded", "FENCERIDER_PRINCIPAL_ID=secret-owner", "FENCERIDER_INSTANCE_ID=secret-instance", "FENCERIDER_LOCAL_SCOPE=any")
	other.WaitReady()
	foreign := other.MustAcquire(`{"target_id":"target","tenant_id":"secret-tenant"}`)
	other.MustPut("foreign", `{}`)
	other.Control("/v1/leases/release", `{"lease_id":"`+foreign+`"}`)
	other.Control("/v1/leases/release", `{"lease_id":"`+other.MustAcquire(`{"target_id":"target"}`)+`"}`)
	lease := other.MustAcquire(`{"target_id":"target"}`)
	other.MustPut("page", `{}`)
	other.ArmFailpoint("rabbit.before-send")
	defer other.SignalAndWait(syscall.SIGKILL) // its worker cannot close a connection that stands at a fail point
	_, err := other.Worker().Publish("secret content")
	require.NoError(t, err)
	other.WaitForFailpoint("rabbit.before-send")
	other.MustAcquire(`{"target_id":"target","tenant_id":"secret-tenant"}`)
	s := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	leasetest.Eventually(t, "the lease store's user sees everything", func() bool {
		_, text := s.RunCommand("why", "target", "--all-owners")
		return strings.Count(text, "is held by "+harness.ProcessLabel(other)) == 2 && strings.Contains(text, lease) && strings.Contains(text, w.Queue)
	})
	shown := harness.WaitForCommandOutput(s, "why target", "is held by another owner", "waiting "+harness.ProcessLabel(s), "unfinished writes -", "token 1 another owner") +
		harness.WaitForCommandOutput(s, "why --json --document "+w.DB+"/page", `"writer":{"other_owner":true`) +
		harness.WaitForCommandOutput(s, "why --document "+w.DB+"/foreign", "there is no document") +
		harness.WaitForCommandOutput(s, "why target --tenant secret-tenant", "no lease holder") +
		harness.WaitForCommandOutput(s, "sidecars --json", `"of_other_owners":1`)
	for _, private := range []string{"secret", lease, w.Queue, harness.ProcessLabel(other), "starintel:target-lease"} {
		if strings.Contains(shown, private) {
			t.Errorf("%q is shown", private)
		}
	}
	harness.WaitForCommandOutput(other, "why target --tenant tenant", "waiting another owner")
}

func TestWhyFindsAQuarantinedDocumentWithoutItsIdentity(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_TTL_DEFAULT=1m")
	a.ArmFailpoint("couch.before-send")
	var writer sync.WaitGroup
	writer.Go(func() { _, _ = a.Put("page", `{}`) })
	a.WaitForFailpoint("couch.before-send")
	a.SignalAndWait(syscall.SIGKILL)
	writer.Wait()
	w.DeleteDatabase()
	defer w.Direct(http.MethodPut, "", "", http.StatusCreated)
	// This sidecar replaces the report of the dead one, and knows no tenant.
	dead := w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	b := w.Start("guarded", "FENCERIDER_LEASE_TENANT_ID=", "FENCERIDER_INSTANCE_ID="+dead.InstanceID)
	b.WaitReady()
	harness.WaitForCommandOutput(b, "why TARGET", "target is free", "quarantined writes", "its database does not exist", "revoked after")
}

func TestWhyFindsATaskByTheLastWordOfItsName(t *testing.T) {
	t.Parallel()
	w := queueWorld(t)
	s, stranger := w.Start("guarded"), w.Start("guarded", "FENCERIDER_PRINCIPAL_ID=stranger")
	s.WaitReady()
	require.NoError(t, w.Channel.Publish("", w.Queue, false, false, amqp091.Publishing{Body: []byte(`{"target_id":"tasks.nightly"}`)}))

	_, jobs := harness.StartConsumer(s, w.Queue, 1)
	harness.Receive(t, "the job", jobs)

	harness.WaitForCommandOutput(s, "why nightly", "tasks.nightly is held by "+harness.ProcessLabel(s))
	harness.WaitForCommandOutput(s, "why ightly", "no lease holder")
	harness.WaitForCommandOutput(stranger, "why nightly", "no lease holder")
}
