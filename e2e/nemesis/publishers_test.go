package nemesis

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// lockOf and leaseIn return the lock key and the lease id in a message's stamp.
func lockOf(d amqp091.Delivery) string { s, _ := d.Headers[fence.HeaderLockKey].(string); return s }

func leaseIn(d amqp091.Delivery) string { s, _ := d.Headers[fence.HeaderLeaseID].(string); return s }

// audit checks all messages in the queue after a run, in the order of arrival. Every body was
// published once, so a second message with the same body is a repetition.
func audit(ms []amqp091.Delivery, confirmed map[string]bool) []string {
	var out []string
	bad := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	high, leases, commits, there := map[string]int64{}, map[string]string{}, map[string]string{}, map[string]bool{}
	for i, m := range ms {
		n, id, lock, body := harness.Token(m), harness.CommitID(m), lockOf(m), string(m.Body)
		if n == 0 || id == "" || lock == "" {
			bad("message %d (%s) has no stamp", i, body)
			continue
		}
		if n < high[lock] && !there[body] {
			bad("message %d (%s) of token %d came after token %d", i, body, n, high[lock])
		}
		if known, ok := commits[body]; ok && known != id {
			bad("message %d (%s) is there under two commits", i, body)
		}
		of := fmt.Sprint(lock, "/", n)
		if known, ok := leases[of]; ok && known != leaseIn(m) {
			bad("message %d (%s): two leases have token %d", i, body, n)
		}
		high[lock], leases[of], commits[body], there[body] = max(high[lock], n), leaseIn(m), id, true
	}
	for body := range confirmed {
		if !there[body] {
			bad("%s was confirmed and is not there", body)
		}
	}
	return out
}

// load is a run of publishers under faults.
type load struct {
	w     *harness.World
	build string
	total atomic.Int64
	// calm is the shortest time between two faults of a sidecar.
	calm time.Duration
	// restarts is the number of restarts of the broker that are still to come.
	restarts atomic.Int64

	mu        sync.Mutex
	confirmed map[string]bool
	refused   int
	faults    map[string]int
}

// recordFault counts a fault that has happened.
func (l *load) recordFault(fault string) { l.mu.Lock(); defer l.mu.Unlock(); l.faults[fault]++ }

// publishing publishes through a sidecar until stop is called. It opens a new connection when one
// breaks.
func (l *load) publishing(s *harness.Sidecar, name string) (stop func()) {
	ctx, cancel := context.WithCancel(l.w.T.Context())
	var group sync.WaitGroup
	group.Go(func() {
		u := *l.w.AMQP
		u.Host = s.AMQP
		for life := 0; ctx.Err() == nil; life++ {
			conn, err := amqp091.Dial(u.String())
			if err != nil {
				if !retry.Sleep(ctx, 50*time.Millisecond) {
					return
				}
				continue
			}
			l.publishOn(ctx, conn, fmt.Sprint(name, ".", life))
			_ = conn.CloseDeadline(time.Now().Add(time.Second))
		}
	})
	return func() { cancel(); group.Wait() }
}

// window is the highest number of unconfirmed publishes of a worker.
const window = 64

// publishOn publishes on one connection until it breaks.
func (l *load) publishOn(ctx context.Context, conn *amqp091.Connection, name string) {
	ch, err := conn.Channel()
	if err != nil || ch.Confirm(false) != nil {
		return
	}
	places := make(chan struct{}, window)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	for n := 0; ctx.Err() == nil && !ch.IsClosed(); n++ {
		select {
		case places <- struct{}{}:
		case <-ctx.Done():
			return
		}
		body := fmt.Sprint(name, "/", n)
		d, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", l.w.Queue, false, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent})
		if err != nil {
			return
		}
		waiting.Go(func() {
			defer func() { <-places }()
			// A stopped sidecar answers when it continues. When a sidecar has ended, the connection
			// breaks, and no more messages are confirmed.
			limit, done := context.WithTimeout(context.Background(), 20*time.Second)
			defer done()
			ok, err := d.WaitContext(limit)
			l.mu.Lock()
			defer l.mu.Unlock()
			if err == nil && ok {
				l.confirmed[body] = true
				l.total.Add(1)
			} else {
				l.refused++
			}
		})
	}
}

// faults names the faults of a sidecar, which happen in turn.
var faults = []string{"killed", "stopped", "revoked", "cut off from the broker", "ended in order"}

// holder starts a sidecar and waits until it has had the lease of a target. Under this load it can lose that
// short lease between two probes, and is then never ready again.
func (l *load) holder(key, broker string) *harness.Sidecar {
	l.w.T.Helper()
	s := l.w.Start(l.build, "FENCERIDER_LEASE_TARGET_ID="+key, "FENCERIDER_LEASE_TTL=1500ms",
		"FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_AMQP_URL="+broker)
	leasetest.Eventually(l.w.T, "the sidecar has had its lease", func() bool {
		ready, state := s.Readiness()
		return ready || strings.Contains(state, "lost; the worker must be restarted")
	})
	return s
}

// run starts one sidecar after the other for a publisher, each with a fault, until enough messages
// are confirmed or ctx ends.
func (l *load) run(ctx context.Context, t *testing.T, name string, until int64) {
	r := rand.New(rand.NewPCG(uint64(len(name)), uint64(until)))
	cut, via := harness.Link(t, l.w.AMQP)
	hold := func() *harness.Sidecar { return l.holder(name, via) }
	s := hold()
	for life := 0; ctx.Err() == nil && (l.total.Load() < until || life < len(faults) || l.restarts.Load() > 0); life++ {
		stop := l.publishing(s, fmt.Sprint(name, ".", life))
		retry.Sleep(ctx, l.calm+time.Duration(r.IntN(500))*time.Millisecond)
		fault := faults[life%len(faults)]
		switch fault {
		case "killed":
			s.Signal(syscall.SIGKILL)
			<-s.Exited
			stop()
			s = hold()
		case "stopped":
			s.Signal(syscall.SIGSTOP)
			next := hold()
			stopNext := l.publishing(next, fmt.Sprint(name, ".", life, "b"))
			retry.Sleep(ctx, 300*time.Millisecond)
			// The former holder continues, and publishes the messages that it had and new ones.
			s.Signal(syscall.SIGCONT)
			retry.Sleep(ctx, 700*time.Millisecond)
			s.Signal(syscall.SIGKILL)
			<-s.Exited
			stop()
			stopNext()
			s = next
		case "revoked":
			// The lease may have ended before.
			_, _ = l.w.TryInvalidateLease(harness.Identity(t, name), leaseclient.StateRevoked)
			retry.Sleep(ctx, 200*time.Millisecond)
			stop()
			s.Stop()
			s = hold()
		case "cut off from the broker":
			for range 3 {
				cut.Cut()
				retry.Sleep(ctx, 200*time.Millisecond)
			}
			stop()
		case "ended in order":
			s.Stop()
			stop()
			s = hold()
		}
		l.recordFault(fault)
	}
	s.Stop()
}

// restart restarts the broker while publishers run. It kills the broker and stops
// it in order, in turn. After each restart it waits until messages are confirmed again.
func (l *load) restart(ctx context.Context, b *harness.DedicatedBroker) {
	for n := 0; ctx.Err() == nil && l.restarts.Load() > 0; n++ {
		retry.Sleep(ctx, 5*l.calm)
		fault := "broker killed"
		if n%2 == 0 {
			b.Kill()
		} else {
			fault = "broker stopped"
			b.Stop()
		}
		b.Start()
		before := l.total.Load()
		leasetest.Eventually(b.T, "messages are confirmed again", func() bool { return l.total.Load() > before || ctx.Err() != nil })
		l.recordFault(fault)
		l.restarts.Add(-1)
	}
}

// runLoadWithFaults runs publishers under faults and returns the messages in the queue. With restarts, the
// publishers have a broker of their own, which restarts that often.
func runLoadWithFaults(t *testing.T, build string, publishers int, messages, restarts int64) (*load, []amqp091.Delivery) {
	t.Helper()
	w := harness.NewWorld(t)
	l := &load{w: w, build: build, calm: 300 * time.Millisecond, confirmed: make(map[string]bool), faults: make(map[string]int)}
	if messages > 10_000 {
		l.calm = 3 * time.Second
	}
	g := harness.NewGroup(t)
	// The publishers go on until the broker has restarted often enough.
	publishing, end := context.WithCancel(g.Ctx)
	defer end()
	var left atomic.Int64
	left.Store(int64(publishers))
	var b *harness.DedicatedBroker
	if restarts > 0 {
		b = harness.NewDedicatedBroker(t, "", "")
		w.UseBroker(b)
	}
	// With the sidecar's login, no fault of this test is a cause for quarantine.
	w.ApplyRecommendedSetup()
	w.Settings = append(harness.SidecarLogin.Settings(), "FENCERIDER_ARRIVAL_BOUND="+nemesisBound.String())
	if b != nil {
		l.restarts.Store(restarts)
		g.Go(func() { l.restart(publishing, b) })
	}
	for i := range publishers {
		g.Go(func() {
			l.run(g.Ctx, t, fmt.Sprint("lock-", i), messages)
			if left.Add(-1) == 0 {
				end()
			}
		})
	}
	g.Wait()
	if build == "guarded" {
		sweeper := w.StartWithLease(build, "sweeper")
		leasetest.Eventually(t, "everything accepted is settled", func() bool { return !w.HasUnsettledCommits() })
		sweeper.Stop()
		if rows := w.Quarantined(); len(rows) > 0 {
			t.Errorf("%d commits are in quarantine", len(rows))
		}
	}
	if b != nil {
		// The test's own connection broke with the broker.
		w.UseBroker(b)
	}
	return l, w.DrainQueue()
}

// TestPublishersUnderLoadAndFaults publishes while sidecars suffer faults. Afterwards the queue
// must have every confirmed message, no stale one, and fencing tokens in order. With
// FENCERIDER_TEST_LONG it publishes 200,000 messages.
func TestPublishersUnderLoadAndFaults(t *testing.T) {
	t.Parallel()
	messages, restarts := int64(3000), int64(2)
	if os.Getenv("FENCERIDER_TEST_LONG") != "" {
		messages, restarts = 200_000, 10
	}
	l, ms := runLoadWithFaults(t, "guarded", 5, messages, restarts)
	if v := audit(ms, l.confirmed); len(v) > 0 {
		t.Errorf("%d violations:\n%s", len(v), strings.Join(v[:min(len(v), 20)], "\n"))
	}
	for _, f := range faults {
		if l.faults[f] < 5 {
			t.Errorf("%s: only %d times", f, l.faults[f])
		}
	}
	if l.faults["broker killed"] < 1 || l.faults["broker stopped"] < 1 {
		t.Errorf("the broker did not end both ways: %v", l.faults)
	}
	if int64(len(ms)) < messages || l.refused == 0 {
		t.Errorf("%d messages, %d refused", len(ms), l.refused)
	}
	t.Logf("%d messages in the queue, %d confirmed, %d refused or unknown, faults %v", len(ms), len(l.confirmed), l.refused, l.faults)
}

// A stale message needs two sidecars that publish within one second of a fault. A busy machine can keep one of them from
// that, so the load has several rounds.
func TestAuditDetectsViolationsWithoutTheGate(t *testing.T) {
	t.Parallel()
	const rounds = 4
	for range rounds {
		l, ms := runLoadWithFaults(t, "open", 2, 500, 0)
		if len(audit(ms, l.confirmed)) > 0 {
			return
		}
		t.Logf("no violation among %d messages, faults %v", len(ms), l.faults)
	}
	t.Errorf("in %d rounds, the audit finds nothing wrong with sidecars that guard nothing", rounds)
}

func TestAuditDetectsInjectedViolations(t *testing.T) {
	t.Parallel()
	m := func(body string, n int64, lease, commit string) amqp091.Delivery {
		return amqp091.Delivery{Body: []byte(body), Headers: amqp091.Table{
			fence.HeaderToken: n, fence.HeaderLeaseID: lease, fence.HeaderLockKey: "lock", fence.HeaderCommitID: commit,
		}}
	}
	sound := []amqp091.Delivery{m("a", 1, "l1", "c1"), m("b", 2, "l2", "c2"), m("a", 1, "l1", "c1"), m("c", 2, "l2", "c3")}
	confirmed := map[string]bool{"a": true, "c": true}
	if v := audit(sound, confirmed); len(v) > 0 {
		t.Errorf("a sound run: %v", v)
	}
	for name, ms := range map[string][]amqp091.Delivery{
		"stale":       append(sound[:4:4], m("d", 1, "l1", "c9")),
		"no stamp":    append(sound[:4:4], amqp091.Delivery{Body: []byte("d")}),
		"lost":        sound[:3],
		"two commits": append(sound[:4:4], m("c", 2, "l2", "c8")),
		"two leases":  append(sound[:4:4], m("d", 2, "l3", "c7")),
	} {
		assert.Len(t, audit(ms, confirmed), 1, name)
	}
}
