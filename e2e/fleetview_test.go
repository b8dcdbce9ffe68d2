package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// requeue has the worker requeue its next jobs.
func (k jobConsumer) requeue(times int) {
	k.World.T.Helper()
	for range times {
		require.NoError(k.World.T, awaitJob(k.World, k.jobs).Nack(false, true))
	}
}

// crash ends the worker's channel in the middle of its next jobs.
func (k *jobConsumer) crash(times int) {
	k.World.T.Helper()
	for range times {
		awaitJob(k.World, k.jobs)
		k.closeChannel()
		k.channel, k.jobs = startConsumer(k.Sidecar, k.World.Queue+"-jobs", 1)
	}
}

// ownPolicy returns the setting for a copy of the world's policy, and that copy's path.
func ownPolicy(w *harness.World) (setting, path string) {
	w.T.Helper()
	content, err := os.ReadFile(w.Policy)
	require.NoError(w.T, err)
	path = filepath.Join(w.T.TempDir(), "policy.yaml")
	harness.MustWrite(w.T, path, string(content))
	return "FENCERIDER_POLICY_FILE=" + path, path
}

// addToRule adds a field to the rule of the jobs in a policy file.
func addToRule(t *testing.T, path, field string) {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	harness.MustWrite(t, path, strings.Replace(string(content), "acquire: on_delivery", "acquire: on_delivery, "+field, 1))
}

func TestStatusAndFleetListJobsRejectedForMaxRequeues(t *testing.T) {
	t.Parallel()
	w := worldWithMaxRequeues(t, 1, nil)
	k := startJobConsumer(w, "plain")
	other := w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s")
	other.WaitReady()

	for _, key := range []string{"order-7", "order-8"} {
		sendJob(w, key, "bad-"+key)
		sendJob(w, key, "next")
		k.requeueUntil("next")
	}

	status := waitForCommandOutput(k.Sidecar, "status", "ready; jobs rejected for exceeding max_requeues in the last 24 hours: 2", "id bad-order-7", "id bad-order-8")
	assert.NotContains(t, status, "id next")
	assert.Contains(t, waitForPageText(t, k.Sidecar, "max_requeues in the last 24 hours: 2</a>"), "Jobs that reached max_requeues in the last 24 hours")
	waitForCommandOutput(other, "sidecars", "ready, jobs rejected for exceeding max_requeues in the last 24 hours: 2")
	waitForPageText(t, other, "ready, jobs rejected for exceeding max_requeues in the last 24 hours: 2")
}

func TestJobThatKeepsClosingItsChannelIsAFailure(t *testing.T) {
	t.Parallel()
	w := worldWithMaxRequeues(t, 1, nil)
	addToRule(t, w.Policy, "lost_job: ends_with_channel")
	k := startJobConsumer(w, "plain")
	sendJob(w, "order-7", "too-large")

	k.crash(10)
	waitForCommandOutput(k.Sidecar, "failures --all", "10 times since")
	require.Empty(t, failedIDs(k.Sidecar, ""), "a rolling deploy of ten workers can interrupt a job as often")

	k.crash(1)
	awaitJob(w, k.jobs)

	waitForCommandOutput(k.Sidecar, "failures", "id too-large", "11 times since", "prefetched")
	waitForCommandOutput(k.Sidecar, "why order-7", "id too-large) are repeatedly interrupted by a closed channel", "fencerider cancel order-7 --job")
	waitForPageText(t, k.Sidecar, "may be crashing the worker")
	assert.Zero(t, alertsOfKind(k.Sidecar, "job_given_up"))
}

func TestReloadAndWhyNameTheSidecarThatLacksTheNewLimit(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	firstPolicy, firstPath := ownPolicy(w)
	secondPolicy, secondPath := ownPolicy(w)
	otherPolicy, otherPath := ownPolicy(w)
	addToRule(t, otherPath, "lost_job: ends_with_channel")
	onPurpose := w.Start("plain", otherPolicy, "FENCERIDER_ARRIVAL_BOUND=30s")
	onPurpose.WaitReady()
	second := startJobConsumer(w, "plain", secondPolicy)
	require.NoError(t, second.receive("order-1", "ship", "healthy").Ack(false))
	second.closeChannel()
	first := startJobConsumer(w, "plain", firstPolicy)
	waitForCommandOutput(first.Sidecar, "sidecars", fmt.Sprint(second.Cmd.Process.Pid), fmt.Sprint(onPurpose.Cmd.Process.Pid))

	addToRule(t, firstPath, "max_requeues: 50")
	waitForCommandOutput(first.Sidecar, "status", "ready; the policy file was edited")
	_, said := runSocketCommand(first.Sidecar, "reload")
	assert.Contains(t, said, "1 other sidecar still runs the previous policy: "+processLabel(second.Sidecar))
	assert.NotContains(t, waitForCommandOutput(first.Sidecar, "status"), "was edited")

	sendJob(w, "order-7", "bad")
	first.requeue(8)
	answer := waitForCommandOutput(first.Sidecar, "why order-7", "whose policy doesn't set max_requeues: "+processLabel(second.Sidecar))
	assert.NotContains(t, answer, "rejects the job after")
	assert.NotContains(t, answer, processLabel(onPurpose))

	addToRule(t, secondPath, "max_requeues: 50")
	_, said = runSocketCommand(second.Sidecar, "reload")
	assert.NotContains(t, said, "previous policy")
	waitForCommandOutput(first.Sidecar, "why order-7", "rejects the job after 51 attempts")
}

func TestEverySidecarNamesAJobThatFailsAtOthers(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	bystander := w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s")
	bystander.WaitReady()
	first := startJobConsumer(w, "plain")
	sendJob(w, "order-7", "bad")

	first.requeue(7)
	awaitJob(w, first.jobs)
	second := startJobConsumer(w, "plain")
	first.closeChannel()
	second.requeue(7)

	list := waitForCommandOutput(bystander, "sidecars", "requeued on every attempt", processLabel(first.Sidecar), processLabel(second.Sidecar))
	assert.Equal(t, 1, strings.Count(list, "id bad"))
	page := waitForPageText(t, bystander, "Jobs that workers requeue on every attempt")
	assert.Contains(t, rowWith(page, `data-name="sidecars"`), "order-7")
	assert.NotContains(t, waitForCommandOutput(bystander, "why order-7", "14 times since"), "times in a row")
}

func TestNoSidecarNamesAnotherTenantsFailingJobWithoutAKey(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	sameTenant := w.Start("plain")
	sameTenant.WaitReady()
	otherTenant := w.Start("plain", "FENCERIDER_LEASE_TENANT_ID=elsewhere")
	otherTenant.WaitReady()
	harness.MustWrite(t, w.Policy, `{version: 2, defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor},
		rabbit: {unmatched: pass, acks: [{queue: `+w.Queue+`-jobs, key: order_id}]}}`)
	k := startJobConsumer(w, "plain")
	keyless := amqp091.Publishing{MessageId: "bad", Body: []byte("{}")}
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, keyless))

	k.requeue(14)

	waitForCommandOutput(sameTenant, "sidecars", "requeued on every attempt", "no key", "id bad")
	assert.NotContains(t, waitForCommandOutput(otherTenant, "sidecars", fmt.Sprint(k.Cmd.Process.Pid)), "id bad")
	assert.NotContains(t, waitForCommandOutput(otherTenant, "sidecars --json", fmt.Sprint(k.Cmd.Process.Pid)), `"bad"`)
}

func TestStatusPageKeepsEachCauseDuringAFloodOfRejections(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startJobConsumer(w, "plain")

	k.reject("order-0", "bill", "rare")
	leasetest.Eventually(t, "the first job has its row", func() bool { return len(failedIDs(k.Sidecar, "")) == 1 })
	for n := range 20 {
		k.reject(fmt.Sprint("order-", n+1), "ship", fmt.Sprint("deploy-", n))
	}

	page := waitForPageText(t, k.Sidecar, "id deploy-19")
	assert.Contains(t, page, "id rare")
	assert.NotContains(t, page, "id deploy-0)")
}

func TestDoctorWarnsOfSidecarsWithDifferentArrivalBounds(t *testing.T) {
	t.Parallel()
	const check = "sidecars: arrival bound"
	w := harness.NewWorld(t)
	w.WithJobs()
	verdict := func(state, found string) {
		t.Helper()
		leasetest.Eventually(t, "doctor says "+found, func() bool {
			by, _ := doctor(w, nil)
			return by[check].State == state && strings.Contains(by[check].Found, found)
		})
	}

	w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s").WaitReady()
	w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s").WaitReady()
	verdict("ok", "30s at ")

	odd := w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=20s")
	odd.WaitReady()
	verdict("warning", "20s at "+processLabel(odd))
}
