package e2e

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
	for name, supervise := range queueSupervisors() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, out := newOperator(t, nil), &harness.Output{}
			o.Settings = append(o.Settings, "FENCERIDER_TTL_DEFAULT=30s")
			hung := jobConsumer{Sidecar: supervise(t, o.World, out)}
			hung.WaitReady()
			hung.WaitForOutput(out, "start")
			hung.channel, hung.jobs = startConsumer(hung.Sidecar, o.Queue+"-jobs", 4)
			hung.receive("order-7", "", "bad")
			hung.receive("order-8", "", "buffered")

			code, said := o.cancel(o.suggestedRestartCommand())

			require.Zero(t, code, said)
			hung.WaitForOutput(out, "start\nstart\n")
			_, jobs := startConsumer(hung.Sidecar, o.Queue+"-jobs", 4)
			assert.Equal(t, "buffered", awaitJob(o.World, jobs).MessageId)
			assert.Equal(t, "bad", deadLetter(o.World).MessageId)
		})
	}
}

func TestRestartWithoutASupervisorNamesTheWorker(t *testing.T) {
	t.Parallel()
	o := newOperator(t, nil)
	startJobConsumer(o.World, "plain").receive("order-7", "", "bad")
	words := o.suggestedCancelCommand()
	_, advice := o.run("why", "order-7")

	code, said := o.cancel(words, "--restart-worker")

	assert.NotContains(t, advice, "--restart-worker")
	assert.Zero(t, code)
	assert.Regexp(t, `(?s)--restart-worker had no effect.*restart the worker of \S+ \(pid \d+\)`, said)
}

func TestJobThatCrashesItsWorkerIsReported(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("lost_job: ends_with_channel")
	bystander := w.Start("plain")
	first := startJobConsumer(w, "plain")
	sendJob(w, "order-7", "bad")
	const ofADeploy = 10
	first.crash(ofADeploy)
	waitForCommandOutput(first.Sidecar, "failures --all", strconv.Itoa(ofADeploy)+" times")
	assert.NotContains(t, waitForCommandOutput(first.Sidecar, "sidecars"), "order-7")
	assert.NotContains(t, first.Logs(), "job_failing")

	awaitJob(w, first.jobs)
	first.closeChannel()
	first.Stop()

	assert.Contains(t, first.Logs(), `"alert":"job_failing"`, "a sidecar that ends with its worker")
	waitForCommandOutput(bystander, "sidecars", "jobs that may be crashing their workers", "order-7")
	waitForPageText(t, bystander, `class="state bad">ready; across all sidecars: 1 job keeps failing`)

	next := startJobConsumer(w, "plain")
	job := awaitJob(w, next.jobs)

	leasetest.Eventually(t, "the alert of the next sidecar", func() bool { return alertsOfKind(next.Sidecar, "job_failing") == 1 })
	code, status := runSocketCommand(next.Sidecar, "status")
	assert.Zero(t, code)
	assert.Contains(t, status, "ready; 1 job keeps failing")
	assert.Zero(t, alertsOfKind(bystander, "job_failing"))

	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the job has ended", func() bool {
		_, status := runSocketCommand(next.Sidecar, "status")
		return !strings.Contains(status, "keeps failing")
	})
}

func TestCrashingJobWithNeitherKeyNorIDRaisesAnAlertWhoseAdviceWorks(t *testing.T) {
	t.Parallel()
	w := worldWithMaxRequeues(t, 1, nil)
	k := startJobConsumer(w, "plain")
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Body: []byte("{broken")}))

	const firstDelivery, ofADeploy = 1, 10
	k.crash(firstDelivery + ofADeploy + 1)

	leasetest.Eventually(t, "the alert", func() bool { return strings.Contains(k.Logs(), crashloop.KeylessAdvice) })
	for _, command := range []string{"status", "sidecars", "failures"} {
		waitForCommandOutput(k.Sidecar, command, "no key", w.Queue+"-jobs", crashloop.KeylessAdvice)
	}
	waitForPageText(t, k.Sidecar, "reject the message without requeue")

	require.NoError(t, awaitJob(w, k.jobs).Reject(false))

	assert.Equal(t, "{broken", string(deadLetter(w).Body))
	leasetest.Eventually(t, "the crash loop has ended", func() bool { return !strings.Contains(waitForCommandOutput(k.Sidecar, "status"), "keeps failing") })
}

func TestStatusPageCountsTheRejectionsOfOtherSidecars(t *testing.T) {
	t.Parallel()
	w := worldWithMaxRequeues(t, 1, nil)
	bystander, k := w.Start("plain"), startJobConsumer(w, "plain")

	k.reject("order-7", "", "one")
	k.reject("order-8", "", "two")

	page := waitForPageText(t, bystander, "2 jobs were rejected in the last 24 hours")
	assert.Contains(t, page, `href="#past">2 jobs rejected since`)
	assert.Contains(t, page, "fencerider dead-letters list "+w.Queue+"-jobs")
	assert.NotContains(t, pageFor(t, bystander, "status.example.com", "").Body, "rejected since")
	waitForPageText(t, bystander, `class="state warn">ready; across all sidecars: 1 other worker whose jobs are failing`)

	for range 2 {
		require.NoError(t, k.receive("order-9", "", "repaired").Ack(false))
	}

	assert.Contains(t, waitForPageText(t, bystander, `class="state good">ready</span></h1>`), "2 jobs were rejected in the last 24 hours")
}

func TestTitleNamesAJobWhoseKeyIsAHash(t *testing.T) {
	t.Parallel()
	const target = "Shop.Example.test"
	o := newOperator(t, nil)
	harness.MustWrite(t, o.Policy, "version: 2\n"+
		"defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\n"+
		"rabbit: {acks: [{queue: "+o.Queue+`-jobs, identity: {target_id: "{sha256:header.target}"}, title: "{header.target}", acquire: on_delivery}]}`)
	k := startJobConsumer(o.World, "plain")

	k.receive(target, "", "")

	waitForCommandOutput(k.Sidecar, "status", "-jobs for "+target)
	waitForPageText(t, k.Sidecar, "for <strong>"+target)
	waitForCommandOutput(k.Sidecar, "why "+target, "-jobs for "+target, "fencerider cancel")
	_, advice := o.run("why", target)
	code, said := o.cancel(strings.Fields(cancelLine.FindStringSubmatch(advice)[1]))
	require.Zero(t, code, said)
	waitForCommandOutput(k.Sidecar, "failures", "rejected (cancelled)", "-jobs for "+target)
}
