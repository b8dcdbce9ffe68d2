package clients

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Orders whose names say what their jobs do. Every other order succeeds.
const (
	orderSucceeds    = "succeeds"
	orderFailsOnce   = "fails-once"
	orderAlwaysFails = "always-fails"
	orderRevoked     = "revoked"
)

// frameworkWorker runs the worker of a framework behind a sidecar, and does the work of its jobs.
type frameworkWorker struct {
	*harness.World
	framework
	workURL    string
	stopWorker func()
	exited     <-chan struct{}
	// stalled gets a value when the first run of orderRevoked has begun. That run writes after resume.
	stalled, resumed chan struct{}
	resume           func()

	mu      sync.Mutex
	sidecar *harness.Sidecar
	runs    map[string]int
	// endings has "reply", "error", "result" and "dead letter" for each order, as often as they have arrived.
	endings map[string][]string
	// orders are by the correlation ids of their jobs.
	orders map[string]string
}

func newFrameworkWorker(t *testing.T, f framework) *frameworkWorker {
	t.Helper()
	x := &frameworkWorker{
		World: harness.NewWorld(t), framework: f, stalled: make(chan struct{}, 1), resumed: make(chan struct{}),
		runs: map[string]int{}, endings: map[string][]string{}, orders: map[string]string{},
	}
	x.resume = sync.OnceFunc(func() { close(x.resumed) })
	for _, suffix := range []string{"-replies", "-dead", "-done"} {
		_, err := x.Channel.QueueDeclare(x.Queue+suffix, true, false, false, false, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = x.Channel.QueueDelete(x.Queue+suffix, false, false, false) })
	}
	// Frameworks declare these exchanges.
	for _, suffix := range []string{"", "-delays", "-dead", "-dead-delays"} {
		t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue+suffix, false, false) })
	}
	routes := http.NewServeMux()
	routes.HandleFunc("/work/{order}", func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(x.work(r.PathValue("order"))) })
	routes.HandleFunc("/read/{order}", func(_ http.ResponseWriter, r *http.Request) { x.recordOutcome(r.PathValue("order"), "result") })
	server := httptest.NewServer(routes)
	x.workURL = server.URL
	t.Cleanup(server.Close)
	t.Cleanup(x.resume)
	return x
}

// start starts a sidecar in a mode, and a worker behind it.
func (x *frameworkWorker) start(mode string) {
	t := x.T
	t.Helper()
	// No lease may expire and no message may be late on a busy machine, since the test counts runs.
	s := x.Start("guarded", "FENCERIDER_MODE="+mode,
		"FENCERIDER_TTL_DEFAULT=60s", "FENCERIDER_ARRIVAL_BOUND=20s", "FENCERIDER_LEND_PAUSE=1s")
	s.WaitReady()
	x.mu.Lock()
	x.sidecar = s
	x.mu.Unlock()
	// Some clients take a last slash for a virtual host without a name.
	broker := strings.TrimSuffix(harness.WithHost(x.AMQP, s.AMQP), "/")
	out, cmd := &harness.Output{}, exec.Command(x.command[0], x.command[1:]...)
	cmd.Env = slices.Concat(os.Environ(), x.env, []string{
		"AMQP_URL=" + broker, "DIRECT_URL=" + x.AMQP.String(), "QUEUE=" + x.Queue, "WORK_URL=" + x.workURL,
	})
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = out, out, &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // the status is read below
	}()
	x.exited = exited
	x.stopWorker = sync.OnceFunc(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		<-exited
		if cmd.ProcessState.Exited() {
			t.Errorf("the worker has exited with %d in mode %s", cmd.ProcessState.ExitCode(), mode)
		}
	})
	stop := x.stopWorker
	t.Cleanup(func() {
		stop()
		if t.Failed() {
			t.Logf("in mode %s the worker said\n%s", mode, out)
		}
	})
}

// send publishes a job for each order. A job with a correlation id asks for a reply.
func (x *frameworkWorker) send(orders ...string) {
	x.T.Helper()
	for _, order := range orders {
		job := x.job(order)
		if job.CorrelationId != "" {
			job.ReplyTo, x.orders[job.CorrelationId] = x.Queue+"-replies", order
		}
		require.NoError(x.T, x.Channel.Publish("", x.Queue, false, false, job))
	}
}

// work does one run of an order's job, and returns the status for the worker. A run that does not fail counts in the order's document.
func (x *frameworkWorker) work(order string) int {
	x.mu.Lock()
	x.runs[order]++
	first, s := x.runs[order] == 1, x.sidecar
	x.mu.Unlock()
	switch {
	case order == orderAlwaysFails:
		return http.StatusInternalServerError
	case order == orderFailsOnce && first:
		return http.StatusServiceUnavailable
	case order == orderRevoked && first:
		x.stalled <- struct{}{}
		<-x.resumed
	}
	stored, err := x.Do("http://"+s.Couch, http.MethodGet, "/"+order, "")
	doc := "{}"
	if rev, ok := stored.JSON()["_rev"].(string); ok {
		doc = fmt.Sprintf(`{"_rev":%q}`, rev)
	}
	if err == nil {
		stored, err = s.Put(order, doc)
	}
	if err != nil {
		return http.StatusBadGateway
	}
	return stored.Code
}

// fencedWrites returns how often an order's document was written. It is zero where the document has no stamp.
func (x *frameworkWorker) fencedWrites(order string) (n int) {
	x.T.Helper()
	stored, err := x.Do(x.CouchURLWithoutAuth(), http.MethodGet, "/"+order, "")
	require.NoError(x.T, err)
	if rev, ok := stored.JSON()["_rev"].(string); ok && harness.StampToken(stored) > 0 {
		_, _ = fmt.Sscanf(rev, "%d-", &n) // a revision begins with its number
	}
	return n
}

func (x *frameworkWorker) recordOutcome(order, how string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.endings[order] = append(x.endings[order], how)
}

// drain takes all messages out of one of the shop's queues.
func (x *frameworkWorker) drain(suffix string) (all []amqp091.Delivery) {
	x.T.Helper()
	for {
		d, ok, err := x.Channel.Get(x.Queue+suffix, true)
		require.NoError(x.T, err)
		if !ok {
			return all
		}
		all = append(all, d)
	}
}

// attemptsAndOutcomes returns how often the job of an order has run, and what the outside has heard of its end.
func (x *frameworkWorker) attemptsAndOutcomes(order string) (runs int, endings string) {
	x.T.Helper()
	for _, d := range x.drain("-replies") {
		switch of := x.orders[d.CorrelationId]; {
		case bytes.Contains(d.Body, []byte(`"done"`)):
			x.recordOutcome(of, "reply")
		case !bytes.Contains(d.Body, []byte(`"RETRY"`)) || of == orderRevoked:
			x.recordOutcome(of, "error")
		}
	}
	for _, d := range x.drain("-dead") {
		x.recordOutcome(strings.TrimSuffix(strings.TrimPrefix(string(d.Body), `{"order_id":"`), `"}`), "dead letter")
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.runs[order], strings.Join(x.endings[order], ", ")
}

// awaitOutcome waits until the job of an order has run so often, and has come to its end.
func (x *frameworkWorker) awaitOutcome(order string, runs int, ending string) {
	x.T.Helper()
	leasetest.EventuallyIn(x.T, harness.FaultTimeout, fmt.Sprintf("the job %s has run %d times and has ended", order, runs), func() bool {
		select {
		case <-x.exited:
			x.T.Fatal("the worker has ended")
		default:
		}
		ran, endings := x.attemptsAndOutcomes(order)
		if ending != "" {
			return ran >= runs && endings != ""
		}
		stored, err := x.Do(x.CouchURLWithoutAuth(), http.MethodGet, "/"+order, "")
		return ran >= runs && err == nil && stored.Code == http.StatusOK
	})
}
