package suggest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// The two services of an application. The second one exists only if the first one calls it.
const (
	orders = "orders"
	prices = "prices"
)

// site has the databases and queues in which one copy of an application runs.
type site struct {
	*application
	t         *testing.T
	w         *harness.World
	databases []string
	http      *http.Client
	// changed gets a value when a job has ended.
	changed chan struct{}
	// front is the worker that also serves the API.
	front *worker
	// overlap is closed by markOverlap, when two jobs of one target first run at once.
	overlap     chan struct{}
	markOverlap func()
	// hasRead and mayWrite are the steps of the overtaken job.
	hasRead, mayWrite chan struct{}

	mu    sync.Mutex
	story []string
	// runs and ended are by the numbers of the jobs.
	runs  map[int]int
	ended map[int]bool
	// running counts the unacknowledged jobs of each target.
	running              map[string]int
	overlapped, unleased []job
	// revokedLease is the target of the lease that was revoked; empty if the job had none.
	revokedLease string
	// events has the bodies of the messages that were taken from the world's queue.
	events []string
	// generated has the names that workers have made up for their private queues.
	generated []string
}

func newSite(t *testing.T, a *application) *site {
	t.Helper()
	s := &site{
		application: a, t: t, w: harness.NewWorld(t), changed: make(chan struct{}, 1), runs: map[int]int{}, ended: map[int]bool{},
		http: &http.Client{Transport: &http.Transport{}, Timeout: harness.FaultTimeout},
	}
	s.running, s.overlap = map[string]int{}, make(chan struct{})
	s.hasRead, s.mayWrite = make(chan struct{}, 1), make(chan struct{})
	s.markOverlap = sync.OnceFunc(func() { close(s.overlap) })
	t.Cleanup(s.http.CloseIdleConnections)
	databases := map[string]bool{}
	for _, j := range slices.Concat(a.observed, a.later) {
		databases[a.database(j)] = true
	}
	if a.call == otherDB || a.call == secondQueue {
		databases[prices] = true
	}
	s.databases = slices.Sorted(maps.Keys(databases))
	for _, name := range s.databases {
		s.w.Direct(http.MethodPut, "-"+name+"?q=1", "", http.StatusCreated)
		t.Cleanup(func() { s.w.Direct(http.MethodDelete, "-"+name, "", http.StatusOK) })
	}
	for _, name := range append(s.queuesOf(a.later), prices, "replies-a", "replies-b") {
		_, err := s.w.Channel.QueueDeclare(s.named(name), true, false, false, false, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = s.w.Channel.QueueDelete(s.named(name), false, false, false) })
	}
	events := s.named("events")
	require.NoError(t, s.w.Channel.ExchangeDeclare(events, "topic", false, false, false, false, nil))
	t.Cleanup(func() { _ = s.w.Channel.ExchangeDelete(events, false, false) })
	require.NoError(t, s.w.Channel.QueueBind(s.w.Queue, "#", events, false, nil))
	return s
}

// named returns the whole name of a queue or an exchange.
func (s *site) named(name string) string { return s.w.Queue + "-" + name }

// withFollowUps returns jobs together with the jobs that they send.
func (s *site) withFollowUps(jobs []job) []job {
	all := slices.Clone(jobs)
	for _, j := range jobs {
		if next, ok := s.next(j); ok {
			all = append(all, next)
		}
	}
	return all
}

// queuesOf returns the queues that the first service consumes to do some jobs.
func (s *site) queuesOf(jobs []job) []string {
	queues := map[string]bool{}
	for _, j := range s.withFollowUps(slices.Concat(s.observed, jobs)) {
		queues[s.queue(j)] = true
	}
	if s.names == idleQueue {
		queues["urgent"] = true
	}
	return slices.Sorted(maps.Keys(queues))
}

// services returns the names of the application's services.
func (s *site) services() []string {
	if s.call == otherDB || s.call == sameDoc {
		return []string{orders, prices}
	}
	return []string{orders}
}

// logf adds a line to the log that a failed test shows.
func (s *site) logf(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.story = append(s.story, time.Now().Format("05.000 ")+fmt.Sprintf(format, args...))
}

func (s *site) log() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.story, "\n")
}

// end notes that the worker has acknowledged a job, or has given it up.
func (s *site) end(j job) {
	s.mu.Lock()
	s.ended[j.Number] = true
	s.mu.Unlock()
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// run sends jobs together, and waits for their end and for the end of their follow-up jobs.
func (s *site) run(jobs ...job) {
	s.t.Helper()
	s.send(jobs)
	s.await(s.withFollowUps(jobs))
}

// callAPI makes a write outside of any job, if the application has an API.
func (s *site) callAPI(day int) {
	s.t.Helper()
	if s.api {
		require.NoError(s.t, s.front.store(job{Number: 60 + day, Target: 70 + day, Periodic: true}, "api"))
	}
}

func (s *site) send(jobs []job) {
	s.t.Helper()
	for _, j := range jobs {
		require.NoError(s.t, s.w.Channel.Publish("", s.named(s.queue(j)), false, false, s.message(j)))
	}
}

// await waits for the end of jobs. A job is not waited for if the job that sends it was given up.
func (s *site) await(jobs []job) {
	s.t.Helper()
	for _, j := range jobs {
		for !s.hasEnded(j) {
			if !harness.WaitForSignal(s.changed) {
				s.t.Fatalf("job %d does not end\n%s", j.Number, s.log())
			}
		}
	}
}

func (s *site) hasEnded(j job) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended[j.Number]
}

// patient has the settings of every sidecar. No lease may expire and no message may be late on a busy machine, since the test counts runs.
var patient = []string{"FENCERIDER_TTL_DEFAULT=60s", "FENCERIDER_ARRIVAL_BOUND=20s", "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LOG_LEVEL=warn"}

func (s *site) startSidecar(settings ...string) *harness.Sidecar {
	s.t.Helper()
	sidecar := s.w.Start(*build, slices.Concat(settings, patient)...)
	sidecar.WaitReady()
	return sidecar
}

// suggestion is the result of `fencerider policy suggest`.
type suggestion struct {
	// file has the policy, which is text. Both are empty if the command has failed.
	file, text string
	stderr     string
}

func (s *site) suggestionOf(observer *harness.Sidecar, flags ...string) suggestion {
	s.t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := s.w.Command([]string{"FENCERIDER_CONTROL_SOCKET=" + filepath.Join(observer.Dir, "s", "control.sock")}, "policy", "suggest")
	cmd.Path, cmd.Stdout, cmd.Stderr = harness.Binary(s.t, *build), &stdout, &stderr
	cmd.Args = append(cmd.Args, flags...)
	err := cmd.Run()
	s.logf("policy suggest %v: %v\n%s%s", flags, err, &stdout, &stderr)
	if err != nil {
		require.Equal(s.t, 1, cmd.ProcessState.ExitCode(), "%s", &stderr)
		return suggestion{stderr: stderr.String()}
	}
	file := filepath.Join(s.t.TempDir(), "policy.yaml")
	harness.MustWrite(s.t, file, stdout.String())
	return suggestion{file, stdout.String(), stderr.String()}
}

// results returns the marks that the stores hold, each with its place, such as "shop/order-1: 7". They are sorted.
func (s *site) results() (all []string) {
	s.t.Helper()
	for _, database := range s.databases {
		var page struct {
			Rows []struct {
				ID  string
				Doc struct{ Marks string }
			}
		}
		response := s.w.Direct(http.MethodGet, "-"+database+"/_all_docs?include_docs=true", "", http.StatusOK)
		require.NoError(s.t, json.Unmarshal([]byte(response.Body), &page))
		for _, row := range page.Rows {
			for mark := range strings.FieldsSeq(row.Doc.Marks) {
				if mark != neighbourMark {
					all = append(all, database+"/"+row.ID+": "+mark)
				}
			}
		}
	}
	for _, m := range s.w.DrainQueue() {
		s.events = append(s.events, "events/: "+m.Type)
	}
	return slices.Sorted(slices.Values(append(all, s.events...)))
}
