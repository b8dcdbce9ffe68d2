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

func TestEachSupervisorRestartsAWorkerWhoseCancelledRunGoesOn(t *testing.T) {
	t.Parallel()
	for name, supervise := range queueSupervisors() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, out := newOnCall(t, nil), &harness.Output{}
			o.Settings = append(o.Settings, "FENCERIDER_TTL_DEFAULT=30s")
			hung := jobTaker{Sidecar: supervise(t, o.World, out)}
			hung.Ready()
			hung.Says(out, "start")
			hung.channel, hung.jobs = taker(hung.Sidecar, o.Queue+"-jobs", 4)
			hung.gets("order-7", "", "bad")
			hung.gets("order-8", "", "buffered")

			code, said := o.cancels(o.restartAdvice())

			require.Zero(t, code, said)
			hung.Says(out, "start\nstart\n")
			_, jobs := taker(hung.Sidecar, o.Queue+"-jobs", 4)
			assert.Equal(t, "buffered", awaitJob(o.World, jobs).MessageId)
			assert.Equal(t, "bad", deadLetter(o.World).MessageId)
		})
	}
}

func TestRestartWithoutASupervisorNamesTheWorker(t *testing.T) {
	t.Parallel()
	o := newOnCall(t, nil)
	startTaker(o.World, "plain").gets("order-7", "", "bad")
	words := o.advice()
	_, advice := o.runs("why", "order-7")

	code, said := o.cancels(words, "--restart-worker")

	assert.NotContains(t, advice, "--restart-worker")
	assert.Zero(t, code)
	assert.Regexp(t, `(?s)--restart-worker has no effect.*restart the worker of \S+ \(pid \d+\)`, said)
}

func TestJobThatCrashesItsWorkerIsLoud(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("lost_job: ends_with_channel")
	bystander := w.Start("plain")
	first := startTaker(w, "plain")
	sendJob(w, "order-7", "bad")
	const ofADeploy = 10
	first.crashes(ofADeploy)
	prints(first.Sidecar, "failures --all", strconv.Itoa(ofADeploy)+" times")
	assert.NotContains(t, prints(first.Sidecar, "sidecars"), "order-7")
	assert.NotContains(t, first.Logs(), "job_failing")

	awaitJob(w, first.jobs)
	first.leaves()
	first.Stop()

	assert.Contains(t, first.Logs(), `"alert":"job_failing"`, "a sidecar that ends with its worker")
	prints(bystander, "sidecars", "one of them crashes its worker", "order-7")
	pageThatSays(t, bystander, `class="state bad">ready; in the fleet: 1 job keeps failing`)

	next := startTaker(w, "plain")
	job := awaitJob(w, next.jobs)

	leasetest.Eventually(t, "the alert of the next sidecar", func() bool { return alertsOfKind(next.Sidecar, "job_failing") == 1 })
	code, status := askSocket(next.Sidecar, "status")
	assert.Zero(t, code)
	assert.Contains(t, status, "ready; 1 job keeps failing")
	assert.Zero(t, alertsOfKind(bystander, "job_failing"))

	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the job has ended", func() bool {
		_, status := askSocket(next.Sidecar, "status")
		return !strings.Contains(status, "keeps failing")
	})
}

func TestCrashingJobWithNeitherKeyNorIDRaisesAnAlertWhoseAdviceWorks(t *testing.T) {
	t.Parallel()
	w := limitedWorld(t, 1, nil)
	k := startTaker(w, "plain")
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Body: []byte("{broken")}))

	const firstDelivery, ofADeploy = 1, 10
	k.crashes(firstDelivery + ofADeploy + 1)

	leasetest.Eventually(t, "the alert", func() bool { return strings.Contains(k.Logs(), crashloop.KeylessAdvice) })
	for _, command := range []string{"status", "sidecars", "failures"} {
		prints(k.Sidecar, command, "no key", w.Queue+"-jobs", crashloop.KeylessAdvice)
	}
	pageThatSays(t, k.Sidecar, "reject the message without requeue")

	require.NoError(t, awaitJob(w, k.jobs).Reject(false))

	assert.Equal(t, "{broken", string(deadLetter(w).Body))
	leasetest.Eventually(t, "the crash loop has ended", func() bool { return !strings.Contains(prints(k.Sidecar, "status"), "keeps failing") })
}

func TestPageCountsTheRejectionsOfOtherSidecars(t *testing.T) {
	t.Parallel()
	w := limitedWorld(t, 1, nil)
	bystander, k := w.Start("plain"), startTaker(w, "plain")

	k.rejects("order-7", "", "one")
	k.rejects("order-8", "", "two")

	page := pageThatSays(t, bystander, "2 jobs were rejected in the last 24 hours")
	assert.Contains(t, page, `class="state warn">ready; in the fleet: 2 jobs rejected since`)
	assert.Contains(t, page, "fencerider dead-letters list "+w.Queue+"-jobs")
	assert.NotContains(t, pageFor(t, bystander, "status.example.com", "").Body, "rejected since")
}

func TestTitleNamesAJobWhoseKeyIsAHash(t *testing.T) {
	t.Parallel()
	const target = "Shop.Example.test"
	o := newOnCall(t, nil)
	harness.MustWrite(t, o.Policy, "version: 2\n"+
		"defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\n"+
		"rabbit: {acks: [{queue: "+o.Queue+`-jobs, identity: {target_id: "{sha256:header.target}"}, title: "{header.target}", acquire: on_delivery}]}`)
	k := startTaker(o.World, "plain")

	k.gets(target, "", "")

	prints(k.Sidecar, "status", "-jobs for "+target)
	pageThatSays(t, k.Sidecar, "for <strong>"+target)
	prints(k.Sidecar, "why "+target, "-jobs for "+target, "fencerider cancel")
	_, advice := o.runs("why", target)
	code, said := o.cancels(strings.Fields(cancelLine.FindStringSubmatch(advice)[1]))
	require.Zero(t, code, said)
	prints(k.Sidecar, "failures", "rejected (cancelled)", "-jobs for "+target)
}
