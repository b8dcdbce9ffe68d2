package harness

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/fence/atomicfile"
)

// AMQPFile returns the path of a RabbitMQ client in testdata.
func AMQPFile(t testing.TB, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("e2e", "testdata", "amqp", name))
	require.NoError(t, err)
	return path
}

// Python is Debian's Python. Only this one finds the packages that Debian has installed.
const Python = "/usr/bin/python3"

// MustRun runs a command and returns its output. The test fails when the command fails.
func MustRun(t testing.TB, cmd *exec.Cmd) string {
	t.Helper()
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", strings.Join(cmd.Args, " "), err, out, errs.String())
	}
	return string(out)
}

// Examples is the folder of the example workers.
const Examples = "deploy/examples"

// ExampleFile returns the absolute path of a file of the example workers.
func ExampleFile(t testing.TB, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join(Examples, name))
	require.NoError(t, err)
	return path
}

// Output collects the output of a process while it runs.
type Output struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write implements [io.Writer].
func (o *Output) Write(p []byte) (int, error) { o.mu.Lock(); defer o.mu.Unlock(); return o.b.Write(p) }

// String returns the output so far.
func (o *Output) String() string { o.mu.Lock(); defer o.mu.Unlock(); return o.b.String() }

// MustWrite replaces a file in one step.
func MustWrite(t testing.TB, path, text string) {
	t.Helper()
	require.NoError(t, atomicfile.Write(path, []byte(text)))
}

// LimitFileSize sets the largest size of files that a running process may write.
func LimitFileSize(t *testing.T, pid int, bytes uint64) {
	t.Helper()
	require.NoError(t, unix.Prlimit(pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: unix.RLIM_INFINITY}, nil))
}

// Stderr returns the standard error of a command that has failed.
func Stderr(err error) string {
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		return string(e.Stderr)
	}
	return ""
}

// ExitCode runs a command and returns its exit code and its output.
func ExitCode(cmd *exec.Cmd) (int, string) {
	out, err := cmd.CombinedOutput()
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		return e.ExitCode(), string(out)
	}
	if err != nil {
		return -1, err.Error()
	}
	return 0, string(out)
}

// UseQueueExample gives sidecars the example's policy, with the world's queue in the place of one of its queues.
func (w *World) UseQueueExample(queue string) {
	t := w.T
	t.Helper()
	b, err := os.ReadFile(ExampleFile(t, "queue/policy.yaml"))
	require.NoError(t, err)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	policy := strings.NewReplacer("database: results", "database: "+w.DB, "queue: "+queue, "queue: "+w.Queue).Replace(string(b))
	require.NoError(t, os.WriteFile(w.Policy, []byte(policy), 0o600))
	// Celery creates an exchange with the name of its queue.
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(w.Queue, false, false) })
}
