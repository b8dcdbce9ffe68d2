package operations

import (
	"context"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestQuarantinedMessagesAreListedDeliveredAndDropped(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	exchange := w.Queue + "-x"
	declare := func() {
		t.Helper()
		require.NoError(t, w.Channel.ExchangeDeclare(exchange, "fanout", false, false, false, false, nil))
		require.NoError(t, w.Channel.QueueBind(w.Queue, "", exchange, false, nil))
	}
	declare()
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(exchange, false, false) })
	a := w.StartWithLease("guarded", "target")
	k := a.Worker()
	a.ArmFailpoint("rabbit.before-send")
	for _, body := range []string{"one", "two"} {
		m := amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent}
		_, err := k.Channel.PublishWithDeferredConfirmWithContext(context.Background(), exchange, "k", false, false, m)
		require.NoError(t, err)
	}
	a.WaitForFailpoint("rabbit.before-send")
	leasetest.Eventually(t, "both are accepted", func() bool {
		n, err := w.Store.InFlight(t.Context(), harness.Identity(t, "target"), time.Now().Add(10*time.Second))
		return err == nil && n == 2
	})
	a.Signal(syscall.SIGKILL)
	<-a.Exited
	require.NoError(t, w.Channel.ExchangeDelete(exchange, false, false))
	// Another sidecar tries to deliver both messages, and puts them into quarantine.
	b := w.StartWithLease("guarded", "other")
	leasetest.Eventually(t, "both are set aside", func() bool { return len(w.Quarantined()) == 2 })
	leasetest.Eventually(t, "it is logged", func() bool { return strings.Contains(b.Logs(), `"alert":"quarantined"`) })
	rows := w.Quarantined()
	for _, r := range rows {
		if assert.Equal(t, "publish", r["kind"], "%v", r) && assert.Equal(t, 1.0, r["fencing_token"], "%v", r) {
			assert.Contains(t, r["target"].(string), exchange, "%v", r)
		}
	}
	first, second := rows[0]["commit_id"].(string), rows[1]["commit_id"].(string)
	harness.WaitForCommandOutput(b, "why target", "its exchange does not exist", "fencerider quarantine retry "+first+" "+second)
	file := filepath.Join(t.TempDir(), "audit.jsonl")
	env := []string{"FENCERIDER_AUDIT_FILE=" + file}

	// Without its exchange, the message stays in quarantine.
	c, text := harness.ExitCode(w.Command(env, "quarantine", "retry", first))
	assert.Equal(t, 1, c, text)
	assert.Contains(t, text, "still cannot be delivered")
	c, text = harness.ExitCode(w.Command(env, "quarantine", "retry", "commit_nobody"))
	assert.Equal(t, 8, c, text)
	assert.Contains(t, text, "no such quarantined commit")
	c, text = harness.ExitCode(w.Command(env, "quarantine", "drop", first, "commit_nobody", "--reason", "a slip"))
	assert.Equal(t, 8, c, text)
	for _, args := range [][]string{{"retry"}, {"drop", "--all"}, {"retry", "--all", first}, {"drop", second}} {
		c, text := harness.ExitCode(w.Command(env, append([]string{"quarantine"}, args...)...))
		assert.Equal(t, 2, c, "%v: %s", args, text)
	}
	if n := len(w.Quarantined()); n != 2 {
		t.Fatalf("%d are left", n)
	}
	declare()
	c, text = harness.ExitCode(w.Command(env, "quarantine", "retry", first))
	assert.Zero(t, c, text)
	assert.Contains(t, text, first+" was delivered")
	ms := w.DrainQueue()
	if assert.Len(t, ms, 1, harness.Bodies(ms)) {
		assert.Equal(t, "one", string(ms[0].Body), harness.Bodies(ms))
		assert.Equal(t, int64(1), harness.Token(ms[0]), harness.Bodies(ms))
		assert.Equal(t, first, harness.CommitID(ms[0]), harness.Bodies(ms))
	}
	c, text = harness.ExitCode(w.Command(env, "quarantine", "drop", second, "--reason", "of no use"))
	assert.Zero(t, c, text)
	assert.Contains(t, text, second+" was dropped")
	assert.Empty(t, w.Quarantined())
	ms = w.DrainQueue()
	assert.Empty(t, ms, harness.Bodies(ms))
	var codes []any
	for _, e := range harness.AuditRecords(t, file, "target_lease_quarantine") {
		codes = append(codes, e["code"])
	}
	if len(codes) != 2 || codes[0] != "quarantine_retried" || codes[1] != "quarantine_dropped" {
		t.Errorf("events %v", codes)
	}
	b.Stop()
}
