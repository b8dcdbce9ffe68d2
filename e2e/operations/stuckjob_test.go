package operations

import (
	"strconv"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/crashloop"
)

func TestEachSupervisorRestartsWorkerWhoseCancelledAttemptContinues(t *testing.T) {
	t.Parallel()
	for name, supervise := range harness.QueueSupervisors() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, out := harness.NewOperator(t, nil), &harness.Output{}
			o.Settings = append(o.Settings, "FENCERIDER_TTL_DEFAULT=30s")
			hung := harness.JobConsumer{Sidecar: supervise(t, o.World, out)}
			hung.WaitReady()
			hung.WaitForOutput(out, "start")
			hung.Channel, hung.Jobs = harness.StartConsumer(hung.Sidecar, o.Queue+"-jobs", 4)
			hung.Receive("order-7", "", "bad")
			hung.Receive("order-8", "", "buffered")

			code, said := o.Cancel(o.SuggestedRestartCommand())

			require.Zero(t, code, said)
			hung.WaitForOutput(out, "start\nstart\n")
			_, jobs := harness.StartConsumer(hung.Sidecar, o.Queue+"-jobs", 4)
			assert.Equal(t, "buffered", harness.AwaitJob(o.World, jobs).MessageId)
			assert.Equal(t, "bad", harness.AwaitDeadLetter(o.World).MessageId)
		})
	}
}

func TestRestartWithoutASupervisorNamesTheWorker(t *testing.T) {
	t.Parallel()
	o := harness.NewOperator(t, nil)
	harness.StartJobConsumer(o.World, "plain").Receive("order-7", "", "bad")
	words := o.SuggestedCancelCommand()
	_, advice := o.Run("why", "order-7")

	code, said := o.Cancel(words, "--restart-worker")

	assert.NotContains(t, advice, "--restart-worker")
	assert.Zero(t, code)
	assert.Regexp(t, `(?s)--restart-worker had no effect.*restart the worker of \S+ \(pid \d+\)`, said)
}

func TestJobThatCrashesItsWorkerIsReported(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("lost_job: ends_with_channel")
	bystander := w.Start("plain")
	first := harness.StartJobConsumer(w, "plain")
	harness.SendJob(w, "order-7", "bad")
	const ofADeploy = 10
	first.Crash(ofADeploy)
	harness.WaitForCommandOutput(first.Sidecar, "failures --all", strconv.Itoa(ofADeploy)+" times")
	assert.NotContains(t, harness.WaitForCommandOutput(first.Sidecar, "sidecars"), "order-7")
	assert.NotContains(t, first.Logs(), "job_failing")

	harness.AwaitJob(w, first.Jobs)
	first.CloseChannel()
	first.Stop()

	assert.Contains(t, first.Logs(), `"alert":"job_failing"`, "a sidecar that ends with its worker")
	harness.WaitForCommandOutput(bystander, "sidecars", "jobs that may be crashing their workers", "order-7")
	harness.WaitForPageText(t, bystander, `class="state bad">ready; across all sidecars: 1 job keeps failing`)

	next := harness.StartJobConsumer(w, "plain")
	job := harness.AwaitJob(w, next.Jobs)

	leasetest.Eventually(t, "the alert of the next sidecar", func() bool { return harness.AlertsOfKind(next.Sidecar, "job_failing") == 1 })
	code, status := harness.RunSocketCommand(next.Sidecar, "status")
	assert.Zero(t, code)
	assert.Contains(t, status, "ready; 1 job keeps failing")
	assert.Zero(t, harness.AlertsOfKind(bystander, "job_failing"))

	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the job has ended", func() bool {
		_, status := harness.RunSocketCommand(next.Sidecar, "status")
		return !strings.Contains(status, "keeps failing")
	})
}

func TestCrashingJobWithNeitherKeyNorIDRaisesAnAlertWhoseAdviceWorks(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	k := harness.StartJobConsumer(w, "plain")
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Body: []byte("{broken")}))

	const firstDelivery, ofADeploy = 1, 10
	k.Crash(firstDelivery + ofADeploy + 1)

	leasetest.Eventually(t, "the alert", func() bool { return strings.Contains(k.Logs(), crashloop.KeylessAdvice) })
	for _, command := range []string{"status", "sidecars", "failures"} {
		harness.WaitForCommandOutput(k.Sidecar, command, "no key", w.Queue+"-jobs", crashloop.KeylessAdvice)
	}
	harness.WaitForPageText(t, k.Sidecar, "reject the message without requeue")

	require.NoError(t, harness.AwaitJob(w, k.Jobs).Reject(false))

	assert.Equal(t, "{broken", string(harness.AwaitDeadLetter(w).Body))
	leasetest.Eventually(t, "the crash loop has ended", func() bool {
		return !strings.Contains(harness.WaitForCommandOutput(k.Sidecar, "status"), "keeps failing")
	})
}

func TestStatusPageCountsTheRejectionsOfOtherSidecars(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	bystander, k := w.Start("plain"), harness.StartJobConsumer(w, "plain")

	k.Reject("order-7", "", "one")
	k.Reject("order-8", "", "two")

	page := harness.WaitForPageText(t, bystander, "2 jobs were rejected in the last 24 hours")
	assert.Contains(t, page, `href="#past">2 jobs rejected since`)
	assert.Contains(t, page, "fencerider dead-letters list "+w.Queue+"-jobs")
	assert.NotContains(t, harness.PageFor(t, bystander, "status.example.com", "").Body, "rejected since")
	harness.WaitForPageText(t, bystander, `class="state warn">ready; across all sidecars: 1 other worker whose jobs are failing`)

	for range 2 {
		require.NoError(t, k.Receive("order-9", "", "repaired").Ack(false))
	}

	assert.Contains(t, harness.WaitForPageText(t, bystander, `class="state good">ready</span></h1>`), "2 jobs were rejected in the last 24 hours")
}

func TestTitleNamesAJobWhoseKeyIsAHash(t *testing.T) {
	t.Parallel()
	const target = "Shop.Example.test"
	o := harness.NewOperator(t, nil)
	harness.MustWrite(t, o.Policy, "version: 2\n"+
		"defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\n"+
		"rabbit: {acks: [{queue: "+o.Queue+`-jobs, identity: {target_id: "{sha256:header.target}"}, title: "{header.target}", acquire: on_delivery}]}`)
	k := harness.StartJobConsumer(o.World, "plain")

	k.Receive(target, "", "")

	harness.WaitForCommandOutput(k.Sidecar, "status", "-jobs for "+target)
	harness.WaitForPageText(t, k.Sidecar, "for <strong>"+target)
	harness.WaitForCommandOutput(k.Sidecar, "why "+target, "-jobs for "+target, "fencerider cancel")
	_, advice := o.Run("why", target)
	code, said := o.Cancel(strings.Fields(harness.CancelLine.FindStringSubmatch(advice)[1]))
	require.Zero(t, code, said)
	harness.WaitForCommandOutput(k.Sidecar, "failures", "rejected (cancelled)", "-jobs for "+target)
}
