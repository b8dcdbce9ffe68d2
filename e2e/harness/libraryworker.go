package harness

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// LibraryPolicy has additions to the policy of [World.WithLibraryJobs]: at its top, to the queue's rule, and to each rule for writes.
type LibraryPolicy struct{ Top, Queue, Writes string }

// WithLibraryJobs gives the world a queue of jobs with the arguments, and a policy for a [Library].
func (w *World) WithLibraryJobs(more LibraryPolicy, arguments amqp091.Table) {
	w.T.Helper()
	_, err := w.Channel.QueueDeclare(w.jobQueue(), true, false, false, false, arguments)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(w.jobQueue(), false, false, false) })
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	MustWrite(w.T, w.Policy, fmt.Sprintf(`version: 2
%s
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch:
  rules: [{database: %s, identity: {target_id: "{doc.target}"}, %s}]
rabbit:
  rules: [{exchange: "", routing_key: %s, identity: {target_id: "{body.target}"}, %s}]
  acks: [{queue: %s, identity: {target_id: "{header.target}"}, acquire: on_delivery, retry_and_reply: with_job, %s}]
`, more.Top, w.DB, more.Writes, w.Queue, more.Writes, w.jobQueue(), more.Queue))
}

// LibraryWorker is a [Library] that runs.
type LibraryWorker struct {
	Output
	w       *World
	library Library
	// Process is that of the worker, or of its `fencerider exec`.
	Process *os.Process
}

// WorkerEnv returns the variables that lead a worker to the sidecar.
func (s *Sidecar) WorkerEnv() []string {
	return []string{
		"COUCHDB_URL=" + WithHost(s.World.Couch, s.Couch), "AMQP_URL=" + WithHost(s.World.AMQP, s.AMQP),
		"FENCERIDER_EVENTS_SOCKET=" + filepath.Join(s.Dir, "s", "events.sock"),
	}
}

// Start runs the worker until the test ends. Unless env says otherwise, it has no sidecar.
func (l Library) Start(w *World, env ...string) *LibraryWorker {
	w.T.Helper()
	k := &LibraryWorker{w: w, library: l}
	cmd := exec.Command(l.Command[0], l.Command[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = l.dir, k, k, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = slices.Concat(os.Environ(), l.variables(w), env)
	require.NoError(w.T, cmd.Start())
	k.Process = cmd.Process
	w.T.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		if w.T.Failed() {
			w.T.Logf("the worker said\n%s", k)
		}
	})
	return k
}

// Exec runs the worker under `fencerider exec` until the test ends. The sidecar's log has the worker's output.
func (l Library) Exec(w *World, flags []string, env ...string) (*LibraryWorker, *Sidecar) {
	w.T.Helper()
	args := slices.Concat([]string{"exec"}, flags, []string{"--"}, l.Command)
	s := w.Prepare(w.Build, nil, args, slices.Concat(l.variables(w), env)...)
	s.Cmd.Dir, s.Cmd.Stdout = l.dir, s
	s.Launch()
	return &LibraryWorker{w: w, library: l, Process: s.Cmd.Process}, s
}

// variables lead the worker to the world's servers.
func (l Library) variables(w *World) []string {
	return slices.Concat(l.Env, []string{
		"COUCHDB_URL=" + w.Couch.String(), "AMQP_URL=" + w.AMQP.String(), "CELERY_BROKER_URL=", "WORKER_DATABASE=" + w.DB, "WORKER_QUEUE=" + w.Queue,
	})
}

// LibraryJob is a job for a [Library].
type LibraryJob struct {
	Target string `json:"target"`
	// Own is a lease under which the job runs, in place of its message's.
	Own      string `json:"own,omitempty"`
	Director string `json:"director,omitempty"`
	// Lease is the lease of a message that passes no sidecar.
	Lease string `json:"-"`
}

// Send queues a job.
func (k *LibraryWorker) Send(job LibraryJob) {
	t := k.w.T
	t.Helper()
	body, err := json.Marshal(job)
	require.NoError(t, err)
	message := amqp091.Publishing{Headers: amqp091.Table{}, DeliveryMode: amqp091.Persistent, Body: body}
	if job.Target != "" {
		message.Headers["target"] = job.Target
	}
	if job.Lease != "" {
		message.Headers["x-fencerider-job-lease"] = job.Lease
	}
	if k.library.Name == "Celery" {
		message.ContentType, message.ContentEncoding, message.CorrelationId = "application/json", "utf-8", leaseclient.NewID("task")
		message.Headers["task"], message.Headers["id"], message.Headers["lang"] = "work", message.CorrelationId, "py"
		message.Body = fmt.Appendf(nil, "[[%s],{},{}]", body)
	}
	require.NoError(t, k.w.Channel.Publish("", k.w.jobQueue(), false, false, message))
}

// SendControlled queues a job whose runs obey the test. The result waits for the job's next run.
func (k *LibraryWorker) SendControlled(job LibraryJob) (next func() *Attempt) {
	t := k.w.T
	t.Helper()
	director, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	t.Cleanup(func() { _ = director.Close() })
	_, job.Director, _ = strings.Cut(director.Addr().String(), ":")
	k.Send(job)

	return func() *Attempt {
		t.Helper()
		require.NoError(t, director.SetDeadline(time.Now().Add(FaultTimeout)))
		conn, err := director.Accept()
		require.NoError(t, err, "no run of %+v begins", job)
		r := &Attempt{t: t, conn: conn, lines: bufio.NewScanner(conn)}
		t.Cleanup(r.End)
		_, err = fmt.Sscan(r.ReadLine(), &r.Pid, &r.Token)
		require.NoError(t, err)
		return r
	}
}

// Attempt is one run of a job that obeys the test.
type Attempt struct {
	Pid   int
	Token int64
	t     testing.TB
	conn  net.Conn
	lines *bufio.Scanner
}

// Send sends a command.
func (r *Attempt) Send(command string) { fmt.Fprintln(r.conn, command) }

// ReadLine returns the run's next line, or "" if its process has exited.
func (r *Attempt) ReadLine() string {
	r.t.Helper()
	require.NoError(r.t, r.conn.SetReadDeadline(time.Now().Add(time.Minute)))
	r.lines.Scan()
	require.NoError(r.t, r.lines.Err(), "the run says nothing")
	return r.lines.Text()
}

// Do sends a command, and checks the answer.
func (r *Attempt) Do(command, want string) {
	r.t.Helper()
	r.Send(command)
	require.Equal(r.t, want, r.ReadLine(), command)
}

// RequireInterruptedBy checks that a fault cancels the run while it waits.
func (r *Attempt) RequireInterruptedBy(fault func()) {
	r.t.Helper()
	r.Do("wait", "waiting")
	fault()
	require.Equal(r.t, "cancelled", r.ReadLine())
}

// End lets the run finish.
func (r *Attempt) End() { _ = r.conn.Close() }
