package e2e

import (
	"net/url"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
)

// TestBrokerSettings uses the users, policies, limits and alarms of a broker in production.
func TestBrokerSettings(t *testing.T) {
	t.Parallel()
	b := newOwnBroker(t, "", "")
	// One call makes everything, since each call of rabbitmqctl starts a virtual machine.
	b.services("ctl", "eval", `T = <<"test">>, All = <<".*">>, Own = <<"^fencerider">>, Users = rabbit_auth_backend_internal,
		[begin rabbit_vhost:add(V, T), Users:set_permissions(<<"guest">>, V, All, All, All, T) end || V <- [<<"limit">>, <<"expires">>]],
		ok = rabbit_vhost_limit:set(<<"limit">>, [{<<"max-queues">>, 1}], T),
		ok = rabbit_policy:set(<<"expires">>, <<"tidy">>, Own, [{<<"expires">>, 1000}], 0, <<"queues">>, T),
		[begin Users:add_user(U, T, T), Users:set_permissions(U, <<"/">>, Own, May, May, T) end || {U, May} <- [{<<"may">>, All}, {<<"may-not">>, <<"^$">>}]].`)
	in := func(t *testing.T, vhost string) *world {
		w := newWorld(t)
		w.on(&ownBroker{url: b.url.JoinPath(vhost)})
		return w
	}
	t.Run("queues expire", func(t *testing.T) { successorWaitsForLateMessage(t, in(t, "expires")) })
	t.Run("limit of queues", func(t *testing.T) {
		w := in(t, "limit")
		by, _ := w.doctor(nil)
		is(t, by, "rabbitmq: presence queue", "warning", "max-queues", "one queue for each connection")
		successorWaitsForLateMessage(t, w)
	})
	t.Run("first burst", func(t *testing.T) { firstBurst(t, in(t, "")) })
	t.Run("idempotent message without the right", func(t *testing.T) { repeatableWithoutRight(t, in(t, "")) })
	t.Run("handover in an alarm", func(t *testing.T) { handoverInAlarm(t, in(t, ""), b) })
}

// workerAs connects a client that logs in as a user of [TestBrokerSettings].
func (s *sidecar) workerAs(user string) *worker {
	s.w.t.Helper()
	conn, err := amqp091.Dial(with(&url.URL{Scheme: "amqp", Host: s.amqp}, user, "test"))
	if err != nil {
		s.w.t.Fatal(err)
	}
	s.w.t.Cleanup(func() { _ = conn.Close() })
	return s.w.workerOn(conn)
}

// blockedFor waits until status and metrics of a sidecar say what the lock of "target" waits for.
func (s *sidecar) blockedFor(cause string) {
	s.w.t.Helper()
	eventually(s.w.t, "the lock waits for "+cause, func() bool {
		_, text := s.ask("status", "--json")
		return strings.Contains(text, `"waits_for":"`+cause+`"`)
	})
	series := `fencerider_lock_blocked_seconds{lock_key="` + target(s.w.t, "target").LockKey() + `",waits_for="` + cause + `"}`
	if s.metric(series) < 1 {
		s.w.t.Errorf("the metrics have no %s", series)
	}
}

// followsInOrder has a successor publish, and checks that the message "a1-late" has come before.
func (s *sidecar) followsInOrder() {
	s.w.t.Helper()
	s.ready()
	s.worker().confirmed("b1")
	ms := s.w.received()
	if v := violations(ms, "b1", false); len(v) > 0 || !strings.Contains(bodies(ms), "a1-late/") {
		s.w.t.Errorf("messages arrived as %s: %v", bodies(ms), v)
	}
	if _, text := s.ask("status"); strings.Contains(text, "blocked") {
		s.w.t.Errorf("the lock is still shown as blocked:\n%s", text)
	}
}

// successorWaitsForLateMessage keeps a message of a killed sidecar on its way until the successor says
// that it waits for it.
func successorWaitsForLateMessage(t *testing.T, w *world) {
	slow, link := *w.amqp, newBuffers(t, w.amqp.Host)
	slow.Host = link.ln.Addr().String()
	a := w.holding("guarded", "target", "FENCERIDER_AMQP_URL="+slow.String())
	b := w.start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	k := a.worker()
	k.confirmed("a0")
	sent, arrives := link.hold([]byte("a1-late"))
	defer arrives()
	if _, err := k.publish("a1-late"); err != nil {
		t.Fatal(err)
	}
	<-sent
	a.ended(syscall.SIGKILL)
	b.blockedFor("rabbitmq_connection")
	arrives()
	b.followsInOrder()
}

// firstBurst breaks the connection before the first confirm of a worker's own user.
func firstBurst(t *testing.T, w *world) {
	cut, via := link(t, w.amqp)
	s := w.holding("guarded", "target", "FENCERIDER_AMQP_URL="+via)
	k := s.workerAs("may")
	cut.TakeRequests("burst")
	for range 100 {
		_, _ = k.publish("burst") // the connection may have ended already
	}
	eventually(t, "the connection ends", k.conn.IsClosed)
	cut.TakeRequests("")
	cut.Cut()
	eventually(t, "the log is empty", func() bool { return !w.unsettled() })
	if accepted, aside := s.metric(`fencerider_verdicts_total{adapter="rabbit",code="accepted"}`), len(w.quarantined()); accepted != 1 || aside != 1 {
		t.Errorf("%v messages were accepted on an unproved right, and %d are in quarantine", accepted, aside)
	}
}

// repeatableWithoutRight kills a sidecar before the broker can refuse an idempotent message.
func repeatableWithoutRight(t *testing.T, w *world) {
	a := w.holding("guarded", "target")
	a.arm("rabbit.before-send")
	if err := a.workerAs("may-not").ch.PublishWithContext(t.Context(), "", w.queue, false, false, repeatable("forbidden")); err != nil {
		t.Fatal(err)
	}
	a.hit("rabbit.before-send")
	a.ended(syscall.SIGKILL)
	by, _ := w.doctor(nil, "--worker-amqp-url", with(w.amqp, "may-not", "test"))
	is(t, by, "rabbitmq: presence queue", "ok", "", "")
	is(t, by, "rabbitmq: presence queue of a worker", "warning", "expires", "read")
	w.holding("guarded", "target").worker().confirmed("b1")
	if got, aside := bodies(w.received()), len(w.quarantined()); got != "b1/2" || aside != 1 {
		t.Errorf("the queue has %s, and the quarantine %d messages", got, aside)
	}
}

// handoverInAlarm takes the lease from a sidecar whose message waits in a blocked connection. The
// successor must know of the alarm, since the bound of its wait does not count then.
func handoverInAlarm(t *testing.T, w *world, broker *ownBroker) {
	a := w.holding("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=stay")
	k := a.worker()
	k.confirmed("a0")
	broker.services("ctl", "set_vm_memory_high_watermark", "0.00001")
	// A connection cannot be closed during the alarm.
	endAlarm := sync.OnceFunc(func() { broker.services("ctl", "set_vm_memory_high_watermark", "0.4") })
	defer endAlarm()
	eventually(t, "the alarm is on", func() bool {
		d, err := k.publish("a1-late")
		if err != nil {
			t.Fatal(err)
		}
		select {
		case <-d.Done():
			return false
		case <-time.After(2 * arrivalBound):
			return true
		}
	})
	w.take(target(t, "target"), leaseclient.StateRevoked)
	b := w.start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
	b.blockedFor("rabbitmq_alarm")
	if _, text := b.ask("status"); !strings.Contains(text, "1 blocked") || !strings.Contains(text, "short of memory or disk") {
		t.Errorf("status does not name the cause:\n%s", text)
	}
	by, _ := w.doctor(nil)
	is(t, by, "lock of target target", "warning", "for RabbitMQ", "fencerider status")
	endAlarm()
	b.followsInOrder()
}
