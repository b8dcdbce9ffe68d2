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

// LibraryPolicy holds extra YAML for the policy that [World.WithLibraryJobs] writes. Top is added
// at the top level, Queue to the job queue's rule, and Writes to each write rule.
type LibraryPolicy struct{ Top, Queue, Writes string }

// WithLibraryJobs declares a job queue with the given queue arguments, and sets a policy that suits
// a [Library] worker.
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

// LibraryWorker is a running [Library] worker.
type LibraryWorker struct {
	Output
	w       *World
	library Library
	// Process is the worker's process, or the `fencerider exec` process that supervises the worker.
	Process *os.Process
}

// WorkerEnv returns the environment variables that point a worker at this sidecar.
func (s *Sidecar) WorkerEnv() []string {
	return []string{
		"COUCHDB_URL=" + WithHost(s.World.Couch, s.Couch), "AMQP_URL=" + WithHost(s.World.AMQP, s.AMQP),
		"FENCERIDER_EVENTS_SOCKET=" + filepath.Join(s.Dir, "s", "events.sock"),
	}
}

// Start starts the worker, which runs until the test finishes. The worker connects directly to the
// servers, unless env points it at a sidecar.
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

// Exec starts the worker under `fencerider exec`, where it runs until the test finishes. The
// worker's output is captured in the sidecar's log.
func (l Library) Exec(w *World, flags []string, env ...string) (*LibraryWorker, *Sidecar) {
	w.T.Helper()
	args := slices.Concat([]string{"exec"}, flags, []string{"--"}, l.Command)
	s := w.Prepare(w.Build, nil, args, slices.Concat(l.variables(w), env)...)
	s.Cmd.Dir, s.Cmd.Stdout = l.dir, s
	s.Launch()
	return &LibraryWorker{w: w, library: l, Process: s.Cmd.Process}, s
}

// variables returns the environment variables that point the worker directly at the world's
// servers, database and queue.
func (l Library) variables(w *World) []string {
	return slices.Concat(l.Env, []string{
		"COUCHDB_URL=" + w.Couch.String(), "AMQP_URL=" + w.AMQP.String(), "CELERY_BROKER_URL=", "WORKER_DATABASE=" + w.DB, "WORKER_QUEUE=" + w.Queue,
	})
}

// LibraryJob is the body of a job for a [Library] worker.
type LibraryJob struct {
	Target string `json:"target"`
	// Own, if set, is the ID of a lease that the job should run under instead of the lease in its
	// message headers.
	Own      string `json:"own,omitempty"`
	Director string `json:"director,omitempty"`
	// Lease, if set, is put in the x-fencerider-job-lease header, for a message that doesn't pass
	// through a sidecar on its way to the worker.
	Lease string `json:"-"`
}

// Send publishes a job to the worker's job queue.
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

// SendControlled publishes a job that the test controls command by command (see [Library]). The
// returned function waits for the job's next attempt to start, and returns that attempt.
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

// Attempt is a single execution of a job that the test controls by sending it commands.
type Attempt struct {
	Pid   int
	Token int64
	t     testing.TB
	conn  net.Conn
	lines *bufio.Scanner
}

// Send sends a command to the attempt without waiting for a reply.
func (r *Attempt) Send(command string) { fmt.Fprintln(r.conn, command) }

// ReadLine returns the next line that the attempt sends, or "" if its process has exited.
func (r *Attempt) ReadLine() string {
	r.t.Helper()
	require.NoError(r.t, r.conn.SetReadDeadline(time.Now().Add(time.Minute)))
	r.lines.Scan()
	require.NoError(r.t, r.lines.Err(), "the run says nothing")
	return r.lines.Text()
}

// Do sends a command to the attempt, and fails the test unless the reply is want.
func (r *Attempt) Do(command, want string) {
	r.t.Helper()
	r.Send(command)
	require.Equal(r.t, want, r.ReadLine(), command)
}

// RequireInterruptedBy makes the attempt wait, calls fault, and fails the test unless the client
// library then interrupts the attempt.
func (r *Attempt) RequireInterruptedBy(fault func()) {
	r.t.Helper()
	r.Do("wait", "waiting")
	fault()
	require.Equal(r.t, "cancelled", r.ReadLine())
}

// End closes the control connection, which lets the attempt finish.
func (r *Attempt) End() { _ = r.conn.Close() }
