package operations

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/condition"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/why"
)

// startWithPrefetch starts a sidecar whose worker consumes the world's job queue.
func startWithPrefetch(w *harness.World, prefetch int) harness.JobConsumer {
	k := harness.JobConsumer{Sidecar: w.Start("plain", "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s")}
	k.WaitReady()
	k.Channel, k.Jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", prefetch)
	return k
}

// saveStatusPage saves a screenshot if FENCERIDER_TEST_PAGES names a directory.
func saveStatusPage(t *testing.T, s *harness.Sidecar, name string) {
	if dir := os.Getenv("FENCERIDER_TEST_PAGES"); dir != "" {
		inBrowser(t, "http://"+s.Admin+"/?paused", "--window-size=1100,1500", "--hide-scrollbars", "--screenshot="+filepath.Join(dir, name+".png"))
	}
}

func TestStalledQueueShowsInEveryViewUntilItsKeyIsUnblocked(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("look_ahead: 0")
	queue := w.Queue + "-jobs"
	stalled := "queue " + queue + " is stalled by key order-7"
	metric := func(s *harness.Sidecar) string {
		return stallMetric.FindString(harness.PageFor(t, s, "localhost", "metrics").Body)
	}
	k, bystander := startWithPrefetch(w, 4), w.Start("plain", "FENCERIDER_ARRIVAL_BOUND=30s")
	require.NoError(t, k.Receive("order-8", "shop.ship", "earlier").Ack(false))
	harness.WaitForPageText(t, bystander, `good">ready</span></h1>`)
	saveStatusPage(t, bystander, "healthy")

	hung := k.Receive("order-7", "shop.ship", "hung")
	for n := range 9 {
		harness.SendJob(w, "order-7", fmt.Sprint("later-", n))
	}
	harness.SendJob(w, "order-8", "behind")

	leasetest.Eventually(t, "the sidecar is stalled", func() bool { return harness.StatusOfSidecar(t, k.Sidecar).Conditions.Has(condition.Stalled) })
	code, _ := harness.RunSocketCommand(k.Sidecar, "status")
	assert.Zero(t, code, "a stalled sidecar is still ready")
	assert.Contains(t, metric(k.Sidecar), queue)
	harness.WaitForCommandOutput(k.Sidecar, "status", ", stalled; "+stalled, "held by "+harness.ProcessLabel(k.Sidecar), "fencerider why order-7")
	harness.WaitForCommandOutput(bystander, "sidecars", stalled)
	harness.WaitForCommandOutput(bystander, "why order-7", stalled, "id later-0", "id later-1", "fencerider cancel order-7")
	harness.WaitForCommandOutput(bystander, "why order-8", "order-8 is free, but "+stalled)
	harness.WaitForCommandOutput(bystander, "why never-seen", "has no job in any sidecar, but "+stalled)
	assert.Contains(t, harness.WaitForPageText(t, bystander, `bad">ready; across all sidecars: 1 other sidecar stalled`), stalled)
	assert.NotContains(t, harness.PageFor(t, bystander, "status.example.com", "").Body, "order-7")
	harness.WaitForPageText(t, k.Sidecar, `bad">stalled`)
	saveStatusPage(t, k.Sidecar, "stalled")
	stranger := w.Start("plain", "FENCERIDER_PRINCIPAL_ID=stranger", "FENCERIDER_ARRIVAL_BOUND=30s")
	assert.NotContains(t, harness.WaitForCommandOutput(stranger, "why order-8", "is free"), "order-7")

	require.NoError(t, hung.Reject(false))
	for range 10 {
		require.NoError(t, harness.AwaitJob(w, k.Jobs).Ack(false))
	}

	harness.WaitForPageText(t, k.Sidecar, `good">ready</span></h1>`)
	harness.WaitForPageText(t, bystander, `good">ready</span></h1>`)
	assert.Empty(t, metric(k.Sidecar))
	saveStatusPage(t, bystander, "repaired")
}

var stallMetric = regexp.MustCompile(`fencerider_queue_stalled_seconds\{.*`)

func TestWhyBlamesNoIdleWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	holder := startWithPrefetch(w, 1)
	hung := holder.Receive("order-7", "", "hung")
	require.NoError(t, holder.Channel.Cancel(hung.ConsumerTag, false))
	idle := startWithPrefetch(w, 4)
	for n := range 3 {
		harness.SendJob(w, "order-7", strconv.Itoa(n))
	}

	leasetest.Eventually(t, "the idle worker's jobs wait for the holder", func() bool {
		var answer why.Answer
		_, out := harness.RunSocketCommand(idle.Sidecar, "why order-7 --json")
		require.NoError(t, json.Unmarshal([]byte(out), &answer), out)
		waiting := map[jobs.Reason]int{}
		for _, p := range answer.Locks[0].Waiting {
			waiting[p.Reason] += p.Jobs
		}
		return waiting[jobs.ReasonKeyBusy] == 1 && waiting[jobs.ReasonBehindEarlierJob] == 2
	})
}

func TestStatusSummarizesALongBacklog(t *testing.T) {
	t.Parallel()
	const waiting = control.MaxListedWaiting + 5
	w := harness.NewWorld(t)
	w.WithJobs()
	for range 1 + waiting {
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "order-7"}}))
	}

	k := startWithPrefetch(w, 1+waiting)

	leasetest.Eventually(t, "all jobs are in the sidecar", func() bool { return k.Metric(`fencerider_jobs{state="waiting"}`) == waiting })
	status := harness.StatusOfSidecar(t, k.Sidecar)
	assert.Len(t, status.Jobs, 1+control.MaxListedWaiting)
	assert.Equal(t, 5, status.OmittedJobs)
	assert.Equal(t, waiting, status.Backlogs[0].Jobs)
	assert.Positive(t, status.Queues[0].OldestMS)
}
