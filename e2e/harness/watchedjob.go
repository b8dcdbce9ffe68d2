package harness

import (
	"os"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// WatchedJob is a job at the worker, whose worker reads the event socket.
type WatchedJob struct {
	*Sidecar
	BrokerLink, StoreLink *leasetest.Link
	Channel               *amqp091.Channel
	Delivery              amqp091.Delivery
	LeaseID               string
	EventStream           <-chan map[string]any
}

// StartWatchedJob hands out a job of the target x. rule has further fields for the queue's rule.
func StartWatchedJob(t *testing.T, rule string, settings ...string) *WatchedJob {
	t.Helper()
	w := NewWorld(t)
	w.WithPolicy("delivery.yaml")
	text, err := os.ReadFile(w.Policy)
	require.NoError(t, err)
	MustWrite(t, w.Policy, strings.Replace(string(text), "on_delivery", "on_delivery"+rule, 1))
	broker, brokerURL := Link(t, w.AMQP)
	store, storeURL := Link(t, w.Valkey)
	w.Settings = append(w.Settings, "FENCERIDER_TTL_DEFAULT=30s")
	j := &WatchedJob{BrokerLink: broker, StoreLink: store}
	j.Sidecar = w.Start("guarded", append(settings, "FENCERIDER_AMQP_URL="+brokerURL, "FENCERIDER_VALKEY_URL="+storeURL)...)
	j.WaitReady()
	j.EventStream = j.Events()
	PublishJobs(w, w.Queue, "x")
	channel, jobs := StartConsumer(j.Sidecar, w.Queue, 2)
	j.Channel, j.Delivery = channel, AwaitJob(w, jobs)
	j.LeaseID = j.Delivery.Headers["x-fencerider-job-lease"].(string)
	return j
}
