package e2e

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestStaleHolderOfAnExclusiveResult publishes a result as the former holder of a target. The
// worker gets the refusal with its reason, with confirms and without. Consumers of results never
// get the message.
func TestStaleHolderOfAnExclusiveResult(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("results.yaml")
	exchange := w.Queue + "-results"
	require.NoError(t, w.Channel.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(exchange, false, false) })
	require.NoError(t, w.Channel.QueueBind(w.Queue, "documents.new.#", exchange, false, nil))

	message := func(found string) amqp091.Publishing {
		return amqp091.Publishing{DeliveryMode: amqp091.Persistent, ContentType: "application/json", Body: []byte(`{"target_id":"target","found":"` + found + `"}`)}
	}
	confirmed := func(k *harness.Worker, found string) bool {
		d, err := k.Channel.PublishWithDeferredConfirmWithContext(t.Context(), exchange, "documents.new.page", false, false, message(found))
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		ok, err := d.WaitContext(ctx)
		require.NoError(t, err)
		return ok
	}

	a := w.StartWithLease("guarded", "target")
	events, k := a.Events(), a.Worker()
	if !confirmed(k, "first") {
		t.Fatal("the holder's own result was refused")
	}
	// The next holder would deliver messages that are still in the commit log.
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })

	a.Signal(syscall.SIGSTOP)
	b := w.StartWithLease("guarded", "target")
	a.Signal(syscall.SIGCONT)
	harness.WaitForEvent(t, events, "lease_lost")

	returned := k.Channel.NotifyReturn(make(chan amqp091.Return, 1))
	if confirmed(k, "stale") {
		t.Error("a stale result was confirmed")
	}
	if r := <-returned; r.ReplyCode != 403 || !strings.Contains(r.ReplyText, "lease_lost") {
		t.Errorf("returned with %d %s", r.ReplyCode, r.ReplyText)
	}

	// Without confirms, the refusal closes this channel and no other one.
	ch, err := k.Conn.Channel()
	require.NoError(t, err)
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, ch.PublishWithContext(t.Context(), exchange, "documents.new.page", false, false, message("stale")))
	if e := <-closed; e == nil || e.Code != 403 || !strings.Contains(e.Reason, "lease_lost") {
		t.Errorf("closed with %v", e)
	}

	if !confirmed(b.Worker(), "successor") {
		t.Error("the successor's result was refused")
	}
	if confirmed(k, "stale") {
		t.Error("a stale result was confirmed")
	}

	var found []string
	for _, m := range w.DrainQueue() {
		found = append(found, string(m.Body))
		if harness.Token(m) != int64(len(found)) {
			t.Errorf("%s has token %d", m.Body, harness.Token(m))
		}
	}
	if got := strings.Join(found, " "); got != string(message("first").Body)+" "+string(message("successor").Body) {
		t.Errorf("published: %s", got)
	}

	b.Stop()
	a.Stop()
}
