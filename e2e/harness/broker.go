package harness

import (
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// DedicatedBroker is a RabbitMQ server that only one test uses, so that test can configure, kill
// and restart it.
type DedicatedBroker struct {
	T   testing.TB
	dir string
	URL *url.URL
}

// NewDedicatedBroker starts a RabbitMQ server with the configuration text conf, and enables plugin
// unless it is empty. The given files are copied into the broker's directory, which conf can refer
// to as @DIR@.
func NewDedicatedBroker(t testing.TB, conf, plugin string, files ...string) *DedicatedBroker {
	t.Helper()
	SkipUnlessPrepared(t, "a RabbitMQ of its own")
	// The path from t.TempDir is too long for RabbitMQ.
	dir, err := os.MkdirTemp("", "broker") //nolint:usetesting // t.TempDir's path is too long
	require.NoError(t, err)
	b := &DedicatedBroker{T: t, dir: dir}
	t.Cleanup(func() {
		b.Stop()
		_ = os.RemoveAll(dir)
	})
	for _, from := range files {
		text, err := os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, filepath.Base(from)), text, 0o600)
		}
		require.NoError(t, err)
	}
	file := filepath.Join(dir, "given.conf")
	require.NoError(t, os.WriteFile(file, []byte(strings.ReplaceAll(conf, "@DIR@", dir)), 0o600))
	b.RunServicesScript("broker", file, plugin)
	env, err := os.ReadFile(filepath.Join(dir, "env"))
	require.NoError(t, err)
	_, raw, _ := strings.Cut(strings.TrimSpace(string(env)), "=")
	b.URL, err = url.Parse(raw)
	require.NoError(t, err)
	return b
}

// Dir returns the directory in which deploy/services.sh keeps the broker's files.
func (b *DedicatedBroker) Dir() string { return b.dir }

// RunServicesScript runs a subcommand of deploy/services.sh on the broker's directory, and fails
// the test if the script fails.
func (b *DedicatedBroker) RunServicesScript(command string, more ...string) {
	b.T.Helper()
	out, err := exec.Command("deploy/services.sh", append([]string{command, b.dir}, more...)...).CombinedOutput()
	if err != nil {
		log, _ := os.ReadFile(filepath.Join(b.dir, "rabbitmq", "out"))
		b.T.Fatalf("%s: %v\n%s\n%s", command, err, out, log)
	}
}

// Start starts a stopped or killed broker again, with its existing data.
func (b *DedicatedBroker) Start() { b.T.Helper(); b.RunServicesScript("broker") }

// Stop shuts the broker down gracefully.
func (b *DedicatedBroker) Stop() { b.T.Helper(); b.RunServicesScript("stop") }

// Kill sends SIGKILL to the broker.
func (b *DedicatedBroker) Kill() {
	b.T.Helper()
	raw, err := os.ReadFile(filepath.Join(b.dir, "rabbitmq", "pid"))
	require.NoError(b.T, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(raw)))
	require.NoError(b.T, err)
	require.NoError(b.T, syscall.Kill(pid, syscall.SIGKILL))
}

// UseBroker switches the world from the shared RabbitMQ server to b, and declares the world's queue
// on b.
func (w *World) UseBroker(b *DedicatedBroker) {
	w.T.Helper()
	w.AMQP, w.brokerDir = b.URL, b.dir
	conn, err := amqp091.Dial(b.URL.String())
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _ = conn.Close() })
	w.Channel, err = conn.Channel()
	require.NoError(w.T, err)
	_, err = w.Channel.QueueDeclare(w.Queue, true, false, false, false, nil)
	require.NoError(w.T, err)
}
