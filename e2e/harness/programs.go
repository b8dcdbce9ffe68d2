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

// AMQPFile returns the absolute path of a RabbitMQ client script in e2e/testdata/amqp.
func AMQPFile(t testing.TB, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("e2e", "testdata", "amqp", name))
	require.NoError(t, err)
	return path
}

// Python is the path of Debian's Python interpreter. Another interpreter on PATH wouldn't find the
// packages that apt has installed.
const Python = "/usr/bin/python3"

// MustRun runs cmd and returns its standard output. It fails the test if the command fails.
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

// Examples is the directory of the example workers, relative to the repository root.
const Examples = "deploy/examples"

// ExampleFile returns the absolute path of a file in the [Examples] directory.
func ExampleFile(t testing.TB, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join(Examples, name))
	require.NoError(t, err)
	return path
}

// Output collects the output of a running process. It is safe for concurrent use.
type Output struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write implements [io.Writer].
func (o *Output) Write(p []byte) (int, error) { o.mu.Lock(); defer o.mu.Unlock(); return o.b.Write(p) }

// String returns the output collected so far.
func (o *Output) String() string { o.mu.Lock(); defer o.mu.Unlock(); return o.b.String() }

// MustWrite atomically replaces the file at path with text, and fails the test on error.
func MustWrite(t testing.TB, path, text string) {
	t.Helper()
	require.NoError(t, atomicfile.Write(path, []byte(text)))
}

// LimitFileSize limits the size of the files that a running process can write (RLIMIT_FSIZE).
func LimitFileSize(t *testing.T, pid int, bytes uint64) {
	t.Helper()
	require.NoError(t, unix.Prlimit(pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: unix.RLIM_INFINITY}, nil))
}

// Stderr returns the standard error output captured in err if err is an [exec.ExitError], and ""
// otherwise.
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

// UseQueueExample makes the world's sidecars use deploy/examples/queue/policy.yaml. In that policy,
// the world's queue replaces the given queue, and the world's database replaces "results".
func (w *World) UseQueueExample(queue string) {
	t := w.T
	t.Helper()
	b, err := os.ReadFile(ExampleFile(t, "queue/policy.yaml"))
	require.NoError(t, err)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	policy := strings.NewReplacer("database: results", "database: "+w.DB, "queue: "+queue, "queue: "+w.Queue).Replace(string(b))
	require.NoError(t, os.WriteFile(w.Policy, []byte(policy), 0o600))
	// Celery declares an exchange with the same name as its queue, so delete that exchange too.
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(w.Queue, false, false) })
}

// MiB is the number of bytes in a mebibyte.
const MiB = 1 << 20
