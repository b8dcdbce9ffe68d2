package operations

import (
	"encoding/json"
	"net/url"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/why"
)

func TestSidecarsShowsTheBacklogOfEachJobQueue(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	queue := w.Queue + "-jobs"
	link, through := harness.Link(t, w.AMQP)
	s, asked := w.Start("plain"), w.Start("plain", "FENCERIDER_AMQP_URL="+through)
	s.WaitReady()
	asked.WaitReady()
	require.NoError(t, w.Channel.Publish("", queue, false, false, amqp091.Publishing{Body: []byte("no key")}))
	for n := range 20 {
		harness.SendJob(w, "order-"+strconv.Itoa(n), "")
	}

	harness.WaitForCommandOutput(asked, "sidecars", queue+" / 21 0 0 unknown")
	findings, _ := harness.Doctor(w, nil)
	assert.Equal(t, "exists, with 21 ready messages", findings["rabbitmq: queue "+queue].Found)

	ch, _ := harness.StartConsumer(s, queue, 4)
	harness.WaitForCommandOutput(asked, "sidecars", queue+" / 17 0 4")
	var o why.Overview
	_, out := harness.RunSocketCommand(asked, "sidecars --json")
	require.NoError(t, json.Unmarshal([]byte(out), &o), out)
	require.Len(t, o.Backlogs, 1)
	assert.NotEmpty(t, o.Backlogs[0].DeadLetteredProblem)
	o.Backlogs[0].DeadLetteredProblem = ""
	assert.Equal(t, []why.Backlog{{Queue: queue, VHost: "/", ReadyCount: why.ReadyCount{Ready: new(17)}, AtWorkers: 4}}, o.Backlogs)

	release := link.HoldReplies()
	harness.WaitForCommandOutput(asked, "sidecars", queue+" / unknown 0 4", "RabbitMQ is unreachable")
	release()

	require.NoError(t, ch.Close())
	_, err := w.Channel.QueueDelete(queue, false, false, false)
	require.NoError(t, err)
	harness.WaitForCommandOutput(asked, "sidecars", queue+" / unknown 0 0", "the queue doesn't exist")
}

func TestBacklogIsCountedInTheWorkersVirtualHost(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	queue, vhost := w.Queue+"-jobs", w.Queue+"-shop"
	rabbitmqctl := func(words ...string) {
		harness.MustRun(t, exec.Command("deploy/services.sh", append([]string{"ctl", leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")}, words...)...))
	}
	rabbitmqctl("add_vhost", vhost)
	t.Cleanup(func() { rabbitmqctl("delete_vhost", vhost) })
	rabbitmqctl("set_permissions", "-p", vhost, w.AMQP.User.Username(), ".*", ".*", ".*")
	shop := channelIn(t, *w.AMQP, vhost)
	_, err := shop.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	for range 3 {
		require.NoError(t, shop.Publish("", queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "order-7"}}))
	}
	harness.SendJob(w, "order-8", "in the sidecar's own virtual host")
	s := w.Start("plain")
	s.WaitReady()

	_, err = channelIn(t, url.URL{Scheme: "amqp", User: w.AMQP.User, Host: s.AMQP}, vhost).Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)

	harness.WaitForCommandOutput(s, "sidecars", queue+" "+vhost+" 0 2 1")
}

func TestWhyNamesTheJobThatAHealthyJobWaitsBehind(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{"order-7": "has the key order-7", "": "has no key"} {
		w := harness.NewWorld(t)
		w.WithJobs()
		k := harness.JobConsumer{Sidecar: w.Start("plain")}
		k.WaitReady()
		k.Channel, k.Jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 4)

		k.Receive(key, "", "hanging")
		k.Receive("order-8", "", "healthy")

		harness.WaitForCommandOutput(k.Sidecar, "why order-8", "what to do The worker's oldest job "+want, "hanging", "order-8 may be waiting behind it")
		assert.NotContains(t, harness.WaitForCommandOutput(k.Sidecar, "why order-7"), "oldest job")
	}
}

// The failure journal lists such a job as requeued, so only this count shows where it is.
func TestBacklogCountsAJobThatExceededItsDeliveryLimit(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	queue, dead := w.Queue+"-jobs", w.Queue+"-jobs.dead"
	_, err := w.Channel.QueueDelete(queue, false, false, false)
	require.NoError(t, err)
	limited := amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
	for name, arguments := range map[string]amqp091.Table{queue: limited, dead: nil} {
		_, err = w.Channel.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(t, err)
	}
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(dead, false, false, false) })
	k := harness.StartJobConsumer(w, "plain")

	require.NoError(t, k.Receive("order-7", "ship", "poison").Reject(true))
	require.NoError(t, harness.AwaitJob(w, k.Jobs).Reject(true))

	harness.WaitForCommandOutput(k.Sidecar, "sidecars", queue+" / 0 0 0 1")
}

func TestBacklogCountsTasksThatAreNotYetDue(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")

	for _, id := range []string{"a", "b", "c"} {
		headers := amqp091.Table{"target": "order-7", "task": "ship", "id": id, "eta": time.Now().Add(time.Hour).Format(time.RFC3339)}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Headers: headers}))
	}

	harness.WaitForCommandOutput(k.Sidecar, "sidecars --json", `"waiting_in_sidecars":0,"at_workers":0,"delayed":3`)
}
