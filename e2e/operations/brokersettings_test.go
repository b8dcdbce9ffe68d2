package operations

import (
	"context"
	"net/url"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestBrokerSettings uses the users, policies, limits and alarms of a broker in production.
func TestBrokerSettings(t *testing.T) {
	t.Parallel()
	b := harness.NewDedicatedBroker(t, "", "")
	// One call makes everything, since each call of rabbitmqctl starts a virtual machine.
	b.RunServicesScript("ctl", "eval", `T = <<"test">>, All = <<".*">>, Own = <<"^fencerider">>, Users = rabbit_auth_backend_internal,
		[begin rabbit_vhost:add(V, T), Users:set_permissions(<<"guest">>, V, All, All, All, T) end || V <- [<<"limit">>, <<"expires">>]],
		ok = rabbit_vhost_limit:set(<<"limit">>, [{<<"max-queues">>, 1}], T),
		ok = rabbit_policy:set(<<"expires">>, <<"tidy">>, Own, [{<<"expires">>, 1000}], 0, <<"queues">>, T),
		[begin Users:add_user(U, T, T), Users:set_permissions(U, <<"/">>, Own, May, May, T) end || {U, May} <- [{<<"may">>, All}, {<<"may-not">>, <<"^$">>}]].`)
	in := func(t *testing.T, vhost string) *harness.World {
		w := harness.NewWorld(t)
		w.UseBroker(&harness.DedicatedBroker{URL: b.URL.JoinPath(vhost)})
		return w
	}
	t.Run("queues expire", func(t *testing.T) { successorWaitsForLateMessage(t, in(t, "expires")) })
	t.Run("limit of queues", func(t *testing.T) {
		w := in(t, "limit")
		by, _ := harness.Doctor(w, nil)
		harness.AssertFinding(t, by, "rabbitmq: presence queue", "warning", "max-queues", "one extra queue per publishing connection")
		successorWaitsForLateMessage(t, w)
	})
	t.Run("first burst", func(t *testing.T) { firstBurst(t, in(t, "")) })
	t.Run("idempotent message without the right", func(t *testing.T) { idempotentWithoutPermission(t, in(t, "")) })
	t.Run("user without the right", func(t *testing.T) { publishWithoutPermission(t, in(t, "")) })
	t.Run("memory alarm", func(t *testing.T) { publishInAlarm(t, in(t, ""), b) })
	t.Run("disk alarm", func(t *testing.T) {
		w := in(t, "")
		b.RunServicesScript("ctl", "set_disk_free_limit", "1000000GB")
		defer b.RunServicesScript("ctl", "set_disk_free_limit", "1MB")
		var by map[string]harness.Finding
		leasetest.Eventually(t, "doctor sees the alarm", func() bool { by, _ = harness.Doctor(w, nil); return by["rabbitmq: alarm"].State != "" })
		harness.AssertFinding(t, by, "rabbitmq: alarm", "failed", "low on disk space", "disk_free_limit")
	})
	t.Run("handover in an alarm", func(t *testing.T) { handoverInAlarm(t, in(t, ""), b) })
}

// workerAs connects a client that logs in as a user of [TestBrokerSettings].
func workerAs(s *harness.Sidecar, user string) *harness.Worker {
	s.World.T.Helper()
	conn, err := amqp091.Dial(harness.WithCredentials(&url.URL{Scheme: "amqp", Host: s.AMQP}, user, "test"))
	require.NoError(s.World.T, err)
	s.World.T.Cleanup(func() { _ = conn.Close() })
	return s.World.WorkerOn(conn)
}

// blockedFor waits until status and metrics of a sidecar say what the lock of "target" waits for.
func blockedFor(s *harness.Sidecar, cause string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the lock waits for "+cause, func() bool {
		_, text := s.RunCommand("status", "--json")
		return strings.Contains(text, `"waits_for":"`+cause+`"`)
	})
	series := `fencerider_lock_blocked_seconds{lock_key="` + harness.Identity(s.World.T, "target").LockKey() + `",waits_for="` + cause + `"}`
	if s.Metric(series) < 1 {
		s.World.T.Errorf("the metrics have no %s", series)
	}
}

// checkSuccessorOrder has a successor publish, and checks that the message "a1-late" has come before.
func checkSuccessorOrder(s *harness.Sidecar) {
	s.World.T.Helper()
	s.WaitReady()
	s.Worker().MustPublish("b1")
	ms := s.World.DrainQueue()
	if v := harness.FencingViolations(ms, "b1", false); len(v) > 0 || !strings.Contains(harness.Bodies(ms), "a1-late/") {
		s.World.T.Errorf("messages arrived as %s: %v", harness.Bodies(ms), v)
	}
	if _, text := s.RunCommand("status"); strings.Contains(text, "blocked") {
		s.World.T.Errorf("the lock is still shown as blocked:\n%s", text)
	}
}

// successorWaitsForLateMessage keeps a message of a killed sidecar on its way until the successor says
// that it waits for it.
func successorWaitsForLateMessage(t *testing.T, w *harness.World) {
	link, via := harness.Link(t, w.AMQP)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_AMQP_URL="+via)
	b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	k := a.Worker()
	k.MustPublish("a0")
	sent, arrives := link.Seen("a1-late"), link.HoldRequests()
	defer arrives()
	_, err := k.Publish("a1-late")
	require.NoError(t, err)
	<-sent
	a.SignalAndWait(syscall.SIGKILL)
	blockedFor(b, "rabbitmq_connection")
	arrives()
	checkSuccessorOrder(b)
}

// firstBurst breaks the connection before the first confirm of a worker's own user.
func firstBurst(t *testing.T, w *harness.World) {
	cut, via := harness.Link(t, w.AMQP)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_AMQP_URL="+via)
	k := workerAs(s, "may")
	cut.DropRequests("burst")
	for range 100 {
		_, _ = k.Publish("burst") // the connection may have ended already
	}
	leasetest.Eventually(t, "the connection ends", k.Conn.IsClosed)
	cut.DropRequests("")
	cut.Cut()
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })
	if accepted, aside := s.Metric(`fencerider_verdicts_total{adapter="rabbit",code="accepted"}`), len(w.Quarantined()); accepted != 1 || aside != 1 {
		t.Errorf("%v messages were accepted on an unproved right, and %d are in quarantine", accepted, aside)
	}
}

// idempotentWithoutPermission kills a sidecar before the broker can refuse an idempotent message.
func idempotentWithoutPermission(t *testing.T, w *harness.World) {
	a := w.StartWithLease("guarded", "target")
	a.ArmFailpoint("rabbit.before-send")
	require.NoError(t, workerAs(a, "may-not").Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, harness.IdempotentMessage("forbidden")))
	a.WaitForFailpoint("rabbit.before-send")
	a.SignalAndWait(syscall.SIGKILL)
	by, _ := harness.Doctor(w, nil, "--worker-amqp-url", harness.WithCredentials(w.AMQP, "may-not", "test"))
	harness.AssertFinding(t, by, "rabbitmq: presence queue", "ok", "", "")
	harness.AssertFinding(t, by, "rabbitmq: presence queue of a worker", "warning", "expires", "read")
	w.StartWithLease("guarded", "target").Worker().MustPublish("b1")
	if got, aside := harness.Bodies(w.DrainQueue()), len(w.Quarantined()); got != "b1/2" || aside != 1 {
		t.Errorf("the queue has %s, and the quarantine %d messages", got, aside)
	}
}

// handoverInAlarm takes the lease from a sidecar whose message waits in a blocked connection. The
// successor must know of the alarm, since the bound of its wait does not count then.
func handoverInAlarm(t *testing.T, w *harness.World, broker *harness.DedicatedBroker) {
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=stay")
	k := a.Worker()
	k.MustPublish("a0")
	broker.RunServicesScript("ctl", "set_vm_memory_high_watermark", "0.00001")
	// A connection cannot be closed during the alarm.
	endAlarm := sync.OnceFunc(func() { broker.RunServicesScript("ctl", "set_vm_memory_high_watermark", "0.4") })
	defer endAlarm()
	leasetest.Eventually(t, "the alarm is on", func() bool {
		d, err := k.Publish("a1-late")
		require.NoError(t, err)
		select {
		case <-d.Done():
			return false
		case <-time.After(2 * harness.ArrivalBound):
			return true
		}
	})
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	b := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	blockedFor(b, "rabbitmq_alarm")
	if _, text := b.RunCommand("status"); !strings.Contains(text, "1 blocked") || !strings.Contains(text, "short of memory or disk") {
		t.Errorf("status does not name the cause:\n%s", text)
	}
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "lock of target target", "warning", "for RabbitMQ", "fencerider status")
	endAlarm()
	checkSuccessorOrder(b)
}

// publishInAlarm publishes while the broker accepts no messages. Each must arrive once afterwards.
func publishInAlarm(t *testing.T, w *harness.World, b *harness.DedicatedBroker) {
	k := w.StartWithLease("guarded", "target").Worker()
	b.RunServicesScript("ctl", "set_vm_memory_high_watermark", "0.00001")
	leasetest.Eventually(t, "the alarm is on", func() bool {
		d, err := k.Publish("waits")
		require.NoError(t, err)
		select {
		case <-d.Done():
			return false
		case <-time.After(5 * harness.ArrivalBound):
			return true
		}
	})
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "rabbitmq: alarm", "failed", "low on memory", "vm_memory_high_watermark")
	late, err := k.Publish("waits")
	require.NoError(t, err)
	b.RunServicesScript("ctl", "set_vm_memory_high_watermark", "0.4")
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
	defer cancel()
	if ok, err := late.WaitContext(ctx); !ok || err != nil {
		t.Fatalf("confirmed %v, %v", ok, err)
	}
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })
	seen := map[any]bool{}
	for _, m := range w.DrainQueue() {
		if id := m.Headers[fence.HeaderCommitID]; seen[id] {
			t.Errorf("%v arrived twice", id)
		} else {
			seen[id] = true
		}
	}
}

// publishWithoutPermission checks that the sidecar does not publish what the broker has refused to a worker.
func publishWithoutPermission(t *testing.T, w *harness.World) {
	require.NoError(t, w.Channel.ExchangeDeclare("payments", "fanout", true, false, false, false, nil))
	require.NoError(t, w.Channel.QueueBind(w.Queue, "", "payments", false, nil))
	ch := workerAs(w.StartWithLease("guarded", "target"), "may-not").Channel
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, ch.PublishWithContext(t.Context(), "payments", "", false, false, amqp091.Publishing{Body: []byte("not allowed")}))
	if e := <-closed; e == nil || e.Code != 403 || !strings.Contains(e.Reason, "payments") {
		t.Errorf("closed with %v", e)
	}
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })
	if ms := w.DrainQueue(); len(ms) > 0 || len(w.Quarantined()) > 0 {
		t.Errorf("%d messages in the queue, %d in quarantine", len(ms), len(w.Quarantined()))
	}
}
