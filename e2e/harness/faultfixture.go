package harness

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// FaultFixture is a sidecar whose ways to the three servers can fail, with a worker that has the first of two jobs of the target x.
type FaultFixture struct {
	*Sidecar
	CouchLink, StoreLink, BrokerLink *leasetest.Link
	Channel                          *amqp091.Channel
	Jobs                             <-chan amqp091.Delivery
	First                            amqp091.Delivery
}

// NewFaultFixture starts a [FaultFixture] with the plain build. Its worker has the given prefetch.
func NewFaultFixture(t *testing.T, prefetch int, settings ...string) *FaultFixture {
	t.Helper()
	return NewFaultFixtureWithBuild(t, "plain", prefetch, settings...)
}

// NewFaultFixtureWithBuild is [NewFaultFixture] with any build.
func NewFaultFixtureWithBuild(t *testing.T, build string, prefetch int, settings ...string) *FaultFixture {
	t.Helper()
	w := NewWorld(t)
	w.WithJobs()
	l := &FaultFixture{}
	var couch, store, broker string
	l.CouchLink, couch = Link(t, w.Couch)
	l.StoreLink, store = Link(t, w.Valkey)
	l.BrokerLink, broker = Link(t, w.AMQP)
	l.Sidecar = w.Start(build, append([]string{
		"FENCERIDER_COUCHDB_URL=" + couch, "FENCERIDER_VALKEY_URL=" + store, "FENCERIDER_AMQP_URL=" + broker,
		"FENCERIDER_REGISTRY_URL=" + w.Couch.String(), "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_WRITE_TIMEOUT=1m",
	}, settings...)...)
	l.WaitReady()
	PublishJobs(w, w.Queue+"-jobs", "x", "x")
	l.Channel, l.Jobs = StartConsumer(l.Sidecar, w.Queue+"-jobs", prefetch)
	l.First = ExpectNextJob(w, l.Jobs, 0)
	return l
}

// PutFields writes the document x, and returns the status.
func (l *FaultFixture) PutFields(fields string) int {
	answer, err := l.Put("x", `{"target":"x",`+fields+`}`)
	assert.NoError(l.World.T, err, "write")
	return answer.Code
}

// PublishResult sends a result of the target x on a channel in confirm mode.
func (l *FaultFixture) PublishResult(ch *amqp091.Channel) *amqp091.DeferredConfirmation {
	confirm, err := ch.PublishWithDeferredConfirm("", l.World.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}})
	require.NoError(l.World.T, err, "publish")
	return confirm
}
