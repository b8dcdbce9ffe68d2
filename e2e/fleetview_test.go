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
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	k := harness.StartJobConsumer(w, "plain")
	other := w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s")
	other.WaitReady()

	for _, key := range []string{"order-7", "order-8"} {
		harness.SendJob(w, key, "bad-"+key)
		harness.SendJob(w, key, "next")
		k.RequeueUntil("next")
	}

	status := harness.WaitForCommandOutput(k.Sidecar, "status", "ready; jobs rejected for exceeding max_requeues in the last 24 hours: 2", "id bad-order-7", "id bad-order-8")
	assert.NotContains(t, status, "id next")
	assert.Contains(t, harness.WaitForPageText(t, k.Sidecar, "max_requeues in the last 24 hours: 2</a>"), "Jobs that reached max_requeues in the last 24 hours")
	harness.WaitForCommandOutput(other, "sidecars", "ready, jobs rejected for exceeding max_requeues in the last 24 hours: 2")
	harness.WaitForPageText(t, other, "ready, jobs rejected for exceeding max_requeues in the last 24 hours: 2")
}

func TestJobThatKeepsClosingItsChannelIsAFailure(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	addToRule(t, w.Policy, "lost_job: ends_with_channel")
	k := harness.StartJobConsumer(w, "plain")
	harness.SendJob(w, "order-7", "too-large")

	k.Crash(10)
	harness.WaitForCommandOutput(k.Sidecar, "failures --all", "10 times since")
	require.Empty(t, failedIDs(k.Sidecar, ""), "a rolling deploy of ten workers can interrupt a job as often")

	k.Crash(1)
	harness.AwaitJob(w, k.Jobs)

	harness.WaitForCommandOutput(k.Sidecar, "failures", "id too-large", "11 times since", "prefetched")
	harness.WaitForCommandOutput(k.Sidecar, "why order-7", "id too-large) are repeatedly interrupted by a closed channel", "fencerider cancel order-7 --job")
	harness.WaitForPageText(t, k.Sidecar, "may be crashing the worker")
	assert.Zero(t, harness.AlertsOfKind(k.Sidecar, "job_given_up"))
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
	second := harness.StartJobConsumer(w, "plain", secondPolicy)
	require.NoError(t, second.Receive("order-1", "ship", "healthy").Ack(false))
	second.CloseChannel()
	first := harness.StartJobConsumer(w, "plain", firstPolicy)
	harness.WaitForCommandOutput(first.Sidecar, "sidecars", fmt.Sprint(second.Cmd.Process.Pid), fmt.Sprint(onPurpose.Cmd.Process.Pid))

	addToRule(t, firstPath, "max_requeues: 50")
	harness.WaitForCommandOutput(first.Sidecar, "status", "ready; the policy file was edited")
	_, said := harness.RunSocketCommand(first.Sidecar, "reload")
	assert.Contains(t, said, "1 other sidecar still runs the previous policy: "+harness.ProcessLabel(second.Sidecar))
	assert.NotContains(t, harness.WaitForCommandOutput(first.Sidecar, "status"), "was edited")

	harness.SendJob(w, "order-7", "bad")
	first.Requeue(8)
	answer := harness.WaitForCommandOutput(first.Sidecar, "why order-7", "whose policy doesn't set max_requeues: "+harness.ProcessLabel(second.Sidecar))
	assert.NotContains(t, answer, "rejects the job after")
	assert.NotContains(t, answer, harness.ProcessLabel(onPurpose))

	addToRule(t, secondPath, "max_requeues: 50")
	_, said = harness.RunSocketCommand(second.Sidecar, "reload")
	assert.NotContains(t, said, "previous policy")
	harness.WaitForCommandOutput(first.Sidecar, "why order-7", "rejects the job after 51 attempts")
}

func TestEverySidecarNamesAJobThatFailsAtOthers(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	bystander := w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s")
	bystander.WaitReady()
	first := harness.StartJobConsumer(w, "plain")
	harness.SendJob(w, "order-7", "bad")

	first.Requeue(7)
	harness.AwaitJob(w, first.Jobs)
	second := harness.StartJobConsumer(w, "plain")
	first.CloseChannel()
	second.Requeue(7)

	list := harness.WaitForCommandOutput(bystander, "sidecars", "requeued on every attempt", harness.ProcessLabel(first.Sidecar), harness.ProcessLabel(second.Sidecar))
	assert.Equal(t, 1, strings.Count(list, "id bad"))
	page := harness.WaitForPageText(t, bystander, "Jobs that workers requeue on every attempt")
	assert.Contains(t, harness.RowWith(page, `data-name="sidecars"`), "order-7")
	assert.NotContains(t, harness.WaitForCommandOutput(bystander, "why order-7", "14 times since"), "times in a row")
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
	k := harness.StartJobConsumer(w, "plain")
	keyless := amqp091.Publishing{MessageId: "bad", Body: []byte("{}")}
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, keyless))

	k.Requeue(14)

	harness.WaitForCommandOutput(sameTenant, "sidecars", "requeued on every attempt", "no key", "id bad")
	assert.NotContains(t, harness.WaitForCommandOutput(otherTenant, "sidecars", fmt.Sprint(k.Cmd.Process.Pid)), "id bad")
	assert.NotContains(t, harness.WaitForCommandOutput(otherTenant, "sidecars --json", fmt.Sprint(k.Cmd.Process.Pid)), `"bad"`)
}

func TestStatusPageKeepsEachCauseDuringAFloodOfRejections(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")

	k.Reject("order-0", "bill", "rare")
	leasetest.Eventually(t, "the first job has its row", func() bool { return len(failedIDs(k.Sidecar, "")) == 1 })
	for n := range 20 {
		k.Reject(fmt.Sprint("order-", n+1), "ship", fmt.Sprint("deploy-", n))
	}

	page := harness.WaitForPageText(t, k.Sidecar, "id deploy-19")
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
			by, _ := harness.Doctor(w, nil)
			return by[check].State == state && strings.Contains(by[check].Found, found)
		})
	}

	w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s").WaitReady()
	w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s").WaitReady()
	verdict("ok", "30s at ")

	odd := w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=20s")
	odd.WaitReady()
	verdict("warning", "20s at "+harness.ProcessLabel(odd))
}
