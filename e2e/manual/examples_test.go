package manual

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestExamplesAreShort(t *testing.T) {
	t.Parallel()
	files := 0
	err := filepath.WalkDir(harness.Examples, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		files++
		b, err := os.ReadFile(path)
		if n := bytes.Count(b, []byte("\n")); n >= 60 {
			t.Errorf("%s has %d lines", path, n)
		}
		return err
	})
	if err != nil || files < 5 {
		t.Errorf("%d files, %v", files, err)
	}
}

func TestExampleInPython(t *testing.T) {
	t.Parallel()
	runExample(t, doesNotListen, true, harness.Python, harness.ExampleFile(t, "worker.py"))
}

func TestExampleInNode(t *testing.T) {
	t.Parallel()
	runExample(t, usesLibrary, false, "node", harness.ExampleFile(t, "worker.js"))
}

func TestExampleInBash(t *testing.T) {
	t.Parallel()
	runExample(t, readsSocket, false, harness.ExampleFile(t, "worker.sh"))
}

func TestExampleInGo(t *testing.T) {
	t.Parallel()
	harness.SkipUnlessPrepared(t, "a worker that it compiles")
	exe := filepath.Join(t.TempDir(), "worker")
	harness.MustRun(t, exec.Command("go", "build", "-race", "-ldflags=-s -w", "-o", exe, harness.ExampleFile(t, "go")))
	runExample(t, usesLibrary, true, exe)
}

func TestExampleInLisp(t *testing.T) {
	t.Parallel()
	runExample(t, readsSocket, false, "sbcl", "--script", harness.ExampleFile(t, "worker.lisp"))
}

// notificationMode is how an example hears of its lease.
type notificationMode int

const (
	doesNotListen notificationMode = iota
	usesLibrary
	readsSocket
)

// example is an example worker with a world of its own.
type example struct {
	*harness.World
	command   []string
	publishes bool
}

// longLease is a TTL that does not expire while a worker starts slowly.
const longLease = "FENCERIDER_LEASE_TTL=60s"

// runExample checks an example: its counts, its messages, and its exit status for each way in which
// the work can end.
func runExample(t *testing.T, how notificationMode, publishes bool, command ...string) {
	t.Helper()
	x := &example{harness.NewWorld(t), command, publishes}
	x.checkUnderExec()
	x.runWithSidecar("revoked", 5, func(*harness.Sidecar, *os.Process) {
		x.InvalidateLease(harness.Identity(t, "revoked"), leaseclient.StateRevoked)
	})
	x.runWithSidecar("asked", 0, func(_ *harness.Sidecar, worker *os.Process) { _ = worker.Signal(syscall.SIGTERM) })
	kill := func(s *harness.Sidecar, _ *os.Process) { s.Signal(syscall.SIGKILL) }
	if how == readsSocket {
		x.runWithSidecar("shutting-down", 0, func(s *harness.Sidecar, _ *os.Process) { s.Stop() })
		x.runWithSidecar("gone", 5, kill)
	} else {
		x.runWithSidecar("gone", 1, kill) // the lease may be resumed, but the connections fail
	}
	x.checkWithResponsesOnly()
	if how != doesNotListen {
		x.checkWithEventsOnly(how)
	}
}

// counterDocument is the document in which an example counts.
type counterDocument struct {
	Rev   string `json:"_rev"`
	Count int64  `json:"count"`
	Kept  string `json:"kept"`
	token int64
}

// readCounter reads the document from CouchDB. It returns an empty one if there is none.
func (x *example) readCounter(document string) counterDocument {
	x.T.Helper()
	bare := *x.Couch
	bare.User = nil
	a, err := x.Do(bare.String(), http.MethodGet, "/"+document, "")
	require.NoError(x.T, err)
	if a.Code == http.StatusNotFound {
		return counterDocument{}
	}
	var c counterDocument
	require.NoError(x.T, json.Unmarshal([]byte(a.Body), &c))
	c.token = harness.StampToken(a)
	return c
}

// work returns the variables that name an example's database, document and queue.
func (x *example) work(document string) []string {
	return []string{"WORKER_DATABASE=" + x.DB, "WORKER_DOCUMENT=" + document, "WORKER_QUEUE=" + x.Queue}
}

// checkUnderExec runs the worker twice as a child of its sidecar. The first run ends with a lost lease,
// the second with a SIGTERM.
func (x *example) checkUnderExec() {
	x.T.Helper()
	const document = "target:child"
	// The worker must keep members of the document that it does not know.
	x.Direct(http.MethodPut, "/"+document, `{"kept":"yes"}`, http.StatusCreated)
	password, _ := x.Couch.User.Password()
	env := append(x.work(document), longLease, "FENCERIDER_LEASE_TARGET_ID=child", "COUCHDB_USER="+x.Couch.User.Username(), "COUCHDB_PASSWORD="+password)
	run := func(token, from int64) (*harness.Sidecar, *harness.Output) {
		out := &harness.Output{}
		s := x.StartWith("guarded", out, append([]string{"exec", "--"}, x.command...), env...)
		leasetest.Eventually(x.T, fmt.Sprintf("the worker counts under token %d", token), func() bool {
			select {
			case <-s.Exited:
				x.T.Fatalf("it ended: %v\n%s\n%s", s.Err, out, s.Logs())
			default:
			}
			c := x.readCounter(document)
			return c.Count >= from+2 && c.token == token
		})
		return s, out
	}
	s, out := run(1, 0)
	x.InvalidateLease(harness.Identity(x.T, "child"), leaseclient.StateRevoked)
	if n := s.WaitExitCode(); n != 5 {
		x.T.Errorf("status %d\n%s", n, out)
	}
	left := x.readCounter(document)
	// The next holder's sidecar finishes the worker's accepted writes before it is ready.
	next := x.StartWithLease("guarded", "child")
	if now := x.readCounter(document); now != left {
		x.T.Errorf("written after the worker's end: %+v, was %+v", now, left)
	}
	next.Stop()
	s, out = run(3, left.Count)
	s.Signal(syscall.SIGTERM)
	if n := s.WaitExitCode(); n != 0 {
		x.T.Errorf("status %d\n%s", n, out)
	}
	end := x.readCounter(document)
	if want := fmt.Sprintf("%d-", end.Count+1); !strings.HasPrefix(end.Rev, want) || end.Kept != "yes" {
		x.T.Errorf("not every write counts by one, or something is lost: %+v", end)
	}
	x.checkPublished(left.Count, end.Count)
}

// checkPublished checks the messages of both runs.
func (x *example) checkPublished(left, end int64) {
	x.T.Helper()
	var counts int64
	for _, d := range x.DrainQueue() {
		var m counterDocument
		require.NoError(x.T, json.Unmarshal(d.Body, &m))
		if want := map[bool]int64{true: 1, false: 3}[m.Count <= left]; harness.Token(d) != want {
			x.T.Errorf("count %d was published under token %d", m.Count, harness.Token(d))
		}
		counts++
	}
	// The last message of a run that ended with its lease may be missing.
	if x.publishes != (counts > 0) || (x.publishes && counts < end-1) {
		x.T.Errorf("%d messages of %d counts", counts, end)
	}
}

// start starts the worker without `fencerider exec`.
func (x *example) start(document string, env ...string) (*exec.Cmd, *harness.Output) {
	x.T.Helper()
	out := &harness.Output{}
	cmd := exec.Command(x.command[0], x.command[1:]...)
	cmd.Env = append(append(os.Environ(), x.work(document)...), env...)
	cmd.Stdout, cmd.Stderr = out, out
	require.NoError(x.T, cmd.Start())
	x.T.Cleanup(func() { _ = cmd.Process.Kill() })
	return cmd, out
}

// begin starts the worker without `fencerider exec`, and waits until it counts.
func (x *example) begin(document string, env ...string) (*exec.Cmd, *harness.Output) {
	x.T.Helper()
	cmd, out := x.start(document, env...)
	leasetest.Eventually(x.T, "the worker counts in "+document, func() bool {
		if _, err := os.Stat(fmt.Sprintf("/proc/%d/exe", cmd.Process.Pid)); err != nil {
			x.T.Fatalf("it ended\n%s", out)
		}
		return x.readCounter(document).Count >= 2
	})
	return cmd, out
}

// expectExit waits for the end of a worker, and checks its exit status and its document.
func (x *example) expectExit(document string, cmd *exec.Cmd, out *harness.Output, want int) {
	x.T.Helper()
	defer time.AfterFunc(40*time.Second, func() { _ = cmd.Process.Kill() }).Stop()
	_ = cmd.Wait()
	if n := cmd.ProcessState.ExitCode(); n != want {
		x.T.Errorf("%s: status %d, want %d\n%s", document, n, want, out)
	}
	if c := x.readCounter(document); c.Count > 0 && (c.token != 1 || !strings.HasPrefix(c.Rev, fmt.Sprintf("%d-", c.Count))) {
		x.T.Errorf("%s: not every write counts by one: %+v", document, c)
	}
}

// sidecarEnv returns the variables that name the sidecar's listeners, the lease of a target, and the given event socket.
func (x *example) sidecarEnv(s *harness.Sidecar, target, couch, events string) []string {
	return []string{"FENCERIDER_LEASE_ID=" + x.lease(target), "COUCHDB_URL=" + harness.WithHost(x.Couch, couch), "AMQP_URL=" + harness.WithHost(x.AMQP, s.AMQP), "FENCERIDER_EVENTS_SOCKET=" + events}
}

// runWithSidecar runs the worker beside a sidecar that holds the lease of the target with the document's
// name. end must make the worker exit with the status want.
func (x *example) runWithSidecar(document string, want int, end func(s *harness.Sidecar, worker *os.Process)) {
	x.T.Helper()
	s := x.StartWithLease("guarded", document, longLease)
	cmd, out := x.begin(document, x.sidecarEnv(s, document, s.Couch, filepath.Join(s.Dir, "s", "events.sock"))...)
	end(s, cmd.Process)
	x.expectExit(document, cmd, out, want)
}

// events opens an event socket for one worker. The worker gets the lines that the test sends to the
// channel.
func (x *example) events(s *harness.Sidecar) (string, chan<- string) {
	x.T.Helper()
	path := filepath.Join(s.Dir, leaseclient.NewID("events"))
	ln, err := net.Listen("unix", path)
	require.NoError(x.T, err)
	lines := make(chan string, 8)
	x.T.Cleanup(func() { close(lines); _ = ln.Close() })
	go func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer func() { _ = c.Close() }()
		for line := range lines {
			fmt.Fprintln(c, line)
		}
	}()
	return path, lines
}

// lease returns the id of a target's lease.
func (x *example) lease(target string) string {
	x.T.Helper()
	seen, err := x.Store.Inspect(x.T.Context(), leaseclient.InspectRequest{Identity: harness.Identity(x.T, target), Deadline: time.Now().Add(time.Minute)})
	require.NoError(x.T, err)
	return seen.Lease.LeaseID
}

// snapshotEvent returns the snapshot event of a sidecar that holds the lease of a target.
func (x *example) snapshotEvent(target string) string {
	return fmt.Sprintf(`{"event":"snapshot","leases":[{"state":"active","lease_id":%q}]}`, x.lease(target))
}

// checkWithResponsesOnly runs the worker without events about its lease. After a 503 it must wait for the
// time in Retry-After, and it must stop when a write is refused with lease_lost.
func (x *example) checkWithResponsesOnly() {
	x.T.Helper()
	const document = "deaf"
	s := x.StartWithLease("guarded", document, longLease)
	events, lines := x.events(s)
	lines <- x.snapshotEvent(document)
	var asked, waited atomic.Int64 // in nanoseconds
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.Couch})
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := time.Now().UnixNano()
		if r.Method == http.MethodPut && asked.CompareAndSwap(0, now) {
			w.Header().Set("Retry-After", "1")
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintln(w, `{"error":"service_unavailable","reason":"lease_backend_unavailable: try again"}`)
			return
		}
		if at := asked.Load(); at != 0 {
			waited.CompareAndSwap(0, now-at)
		}
		proxy.ServeHTTP(w, r)
	}))
	x.T.Cleanup(front.Close)
	cmd, out := x.begin(document, x.sidecarEnv(s, document, front.Listener.Addr().String(), events)...)
	if d := time.Duration(waited.Load()); d < 900*time.Millisecond {
		x.T.Errorf("asked again after %v", d)
	}
	x.InvalidateLease(harness.Identity(x.T, document), leaseclient.StateRevoked)
	x.expectExit(document, cmd, out, 5)
}

// checkWithEventsOnly runs the worker where every write is accepted. It must stop when an event says that
// the lease is lost.
func (x *example) checkWithEventsOnly(how notificationMode) {
	x.T.Helper()
	const document = "told"
	s := x.StartWithLease("guarded", document, longLease)
	events, lines := x.events(s)
	lines <- `{"event":"snapshot"}`
	lost := fmt.Sprintf(`{"event":"lease_lost","reason":"revoked","lease":{"lease_id":%q}}`, x.lease(document))
	if how == usesLibrary {
		lines <- lost // a library takes no snapshot for proof, since the lease may be resumed
	}
	cmd, out := x.start(document, x.sidecarEnv(s, document, s.Couch, events)...)
	x.expectExit(document, cmd, out, 5)
	events, lines = x.events(s)
	lines <- x.snapshotEvent(document)
	cmd, out = x.begin(document, x.sidecarEnv(s, document, s.Couch, events)...)
	lines <- lost
	x.expectExit(document, cmd, out, 5)
}
