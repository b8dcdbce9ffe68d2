package e2e

import (
	"net/http"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// plainChannel opens a channel without confirms, on a connection of its own.
func plainChannel(s *harness.Sidecar) *amqp091.Channel {
	ch, err := s.Worker().Conn.Channel()
	require.NoError(s.World.T, err)
	return ch
}

// sendEvent publishes a message of the target x.
func sendEvent(w *harness.World, ch *amqp091.Channel) {
	require.NoError(w.T, ch.Publish("", w.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte("event")}))
}

func TestMarkedEventArrivesAfterAnOutageOfTheStore(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1, "FENCERIDER_WRITE_TIMEOUT=4s")
	events := plainChannel(l.Sidecar)

	l.StoreLink.SetDown(true)
	sendEvent(l.World, events)
	marked := harness.Async(t, func() int { return l.PutFields(`"event":"published"`) })
	harness.WaitForJobStatus(l.Sidecar, "is waiting for an earlier message without a confirm and the lease store")
	<-time.After(12 * time.Second) // the outage is longer than a write waits
	l.StoreLink.SetDown(false)

	assert.Equal(t, http.StatusCreated, marked())
	harness.RequireOnlyResult(l.World, "event")
}

func TestMarkWaitsUnderAFixedKey(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	store, address := harness.Link(t, w.Valkey)
	s := w.StartWithLease("plain", "x", "FENCERIDER_VALKEY_URL="+address, "FENCERIDER_TTL_DEFAULT=2m")
	events := plainChannel(s)

	store.SetDown(true)
	sendEvent(w, events)
	marked := harness.Async(t, func() error { _, err := s.Put("mark", `{}`); return err })
	harness.WaitForJobStatus(s, "a write is waiting for an earlier message without a confirm and the lease store")
	store.SetDown(false)

	require.NoError(t, marked())
	harness.RequireOnlyResult(w, "event")
}

func TestMarkIsRefusedWithTheLeaseOfItsEvent(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1, "FENCERIDER_WRITE_TIMEOUT=3s", "FENCERIDER_TTL_DEFAULT=10s")
	events := plainChannel(l.Sidecar)

	l.StoreLink.SetDown(true)
	sendEvent(l.World, events)

	assert.Equal(t, http.StatusForbidden, l.PutFields(`"event":"published"`))
	l.World.Direct(http.MethodGet, "/x", "", http.StatusNotFound)
	assert.Empty(t, l.World.DrainQueue())
}

func TestCloseRightAfterADroppedMessageFails(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		between func(*amqp091.Channel) error
		fails   bool
	}{
		"directly":               {func(*amqp091.Channel) error { return nil }, true},
		"behind another request": {func(ch *amqp091.Channel) error { return ch.Qos(1, 0, false) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := harness.NewFaultFixture(t, 1)
			events := plainChannel(l.Sidecar)
			closed := events.NotifyClose(make(chan *amqp091.Error, 1))
			l.World.InvalidateLease(harness.Identity(t, "x"), leaseclient.StateRevoked)

			sendEvent(l.World, events)
			require.NoError(t, c.between(events))
			_ = events.Close() // the listener has the error

			if reason := <-closed; assert.Equal(t, c.fails, reason != nil, reason) && c.fails {
				assert.Regexp(t, `403.*ACCESS_REFUSED - lease_lost`, reason.Error())
			}
			assert.Empty(t, l.World.DrainQueue())
		})
	}
}
