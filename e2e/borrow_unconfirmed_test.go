package e2e

import (
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The lease outlasts the outage, so a mark would pass. The messages must not be lost meanwhile.
func TestMessagesWithoutConfirmsWaitForTheLeaseThatTheyBorrow(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	store, url := harness.Link(t, w.Valkey)
	server, l := w.StartServerSidecar(w.Setting, "FENCERIDER_VALKEY_URL="+url), w.Grant(w.Identity("one"), time.Hour)
	plain, err := server.Worker().Conn.Channel()
	require.NoError(t, err)
	bodies := []string{bodyWithLease(l, `"n":1`), bodyWithLease(l, `"n":2`)}

	store.SetDown(true)
	for _, body := range bodies {
		require.NoError(t, plain.PublishWithContext(t.Context(), "", w.Queue, true, false, amqp091.Publishing{Body: []byte(body)}))
	}
	require.True(t, server.Worker().PublishFails(bodyWithLease(l)), "a message with a confirm in the outage")
	store.SetDown(false)

	_, err = plain.QueueDeclarePassive(w.Queue, true, false, false, false, nil) // answered behind the messages
	require.NoError(t, err, "the channel of the messages stays open")
	leasetest.Eventually(t, "both messages arrive", func() bool { return w.QueueDepth(w.Queue) == len(bodies) })
	for i, m := range w.DrainQueue() {
		assert.Equal(t, bodies[i], string(m.Body))
		assert.Equal(t, l.Token, harness.Token(m))
	}
}
