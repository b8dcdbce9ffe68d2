package e2e

import (
	"context"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestQuarantinedMessagesAreListedDeliveredAndDropped(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	exchange := w.Queue + "-x"
	declare := func() {
		t.Helper()
		if err := w.Channel.ExchangeDeclare(exchange, "fanout", false, false, false, false, nil); err != nil {
			t.Fatal(err)
		}
		if err := w.Channel.QueueBind(w.Queue, "", exchange, false, nil); err != nil {
			t.Fatal(err)
		}
	}
	declare()
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(exchange, false, false) })
	a := w.Holding("guarded", "target")
	k := a.Worker()
	a.Arm("rabbit.before-send")
	for _, body := range []string{"one", "two"} {
		m := amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent}
		if _, err := k.Channel.PublishWithDeferredConfirmWithContext(context.Background(), exchange, "k", false, false, m); err != nil {
			t.Fatal(err)
		}
	}
	a.Hit("rabbit.before-send")
	leasetest.Eventually(t, "both are accepted", func() bool {
		n, err := w.Store.InFlight(t.Context(), harness.Target(t, "target"), time.Now().Add(10*time.Second))
		return err == nil && n == 2
	})
	a.Signal(syscall.SIGKILL)
	<-a.Exited
	if err := w.Channel.ExchangeDelete(exchange, false, false); err != nil {
		t.Fatal(err)
	}
	// Another sidecar tries to deliver both messages, and puts them into quarantine.
	b := w.Holding("guarded", "other")
	leasetest.Eventually(t, "both are set aside", func() bool { return len(w.Quarantined()) == 2 })
	leasetest.Eventually(t, "it is logged", func() bool { return strings.Contains(b.Logs(), `"alert":"quarantined"`) })
	rows := w.Quarantined()
	for _, r := range rows {
		if r["kind"] != "publish" || r["fencing_token"] != 1.0 || !strings.Contains(r["target"].(string), exchange) {
			t.Errorf("%v", r)
		}
	}
	first, second := rows[0]["commit_id"].(string), rows[1]["commit_id"].(string)
	prints(b, "why target", "its exchange does not exist", "fencerider quarantine retry "+first+" "+second)
	file := filepath.Join(t.TempDir(), "audit.jsonl")
	env := []string{"FENCERIDER_AUDIT_FILE=" + file}

	// Without its exchange, the message stays in quarantine.
	if c, text := harness.ExitCode(w.Command(env, "quarantine", "retry", first)); c != 1 || !strings.Contains(text, "cannot be delivered still") {
		t.Errorf("%d %s", c, text)
	}
	if c, text := harness.ExitCode(w.Command(env, "quarantine", "retry", "commit_nobody")); c != 8 || !strings.Contains(text, "no such quarantined commit") {
		t.Errorf("%d %s", c, text)
	}
	for _, args := range [][]string{{"retry"}, {"drop", "--all"}, {"retry", "--all", first}, {"drop", second}} {
		if c, text := harness.ExitCode(w.Command(env, append([]string{"quarantine"}, args...)...)); c != 2 {
			t.Errorf("%v: %d %s", args, c, text)
		}
	}
	if n := len(w.Quarantined()); n != 2 {
		t.Fatalf("%d are left", n)
	}
	declare()
	if c, text := harness.ExitCode(w.Command(env, "quarantine", "retry", first)); c != 0 || !strings.Contains(text, first+" is delivered") {
		t.Errorf("%d %s", c, text)
	}
	ms := w.Received()
	if len(ms) != 1 || string(ms[0].Body) != "one" || harness.Token(ms[0]) != 1 || harness.CommitOf(ms[0]) != first {
		t.Errorf("%s", harness.Bodies(ms))
	}
	if c, text := harness.ExitCode(w.Command(env, "quarantine", "drop", second, "--reason", "of no use")); c != 0 || !strings.Contains(text, second+" is dropped") {
		t.Errorf("%d %s", c, text)
	}
	if rows := w.Quarantined(); len(rows) != 0 {
		t.Errorf("%v", rows)
	}
	if ms := w.Received(); len(ms) != 0 {
		t.Errorf("%s", harness.Bodies(ms))
	}
	var codes []any
	for _, e := range audited(t, file, "target_lease_quarantine") {
		codes = append(codes, e["code"])
	}
	if len(codes) != 2 || codes[0] != "quarantine_retried" || codes[1] != "quarantine_dropped" {
		t.Errorf("events %v", codes)
	}
	b.Stop()
}
