package operations

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// followedProcess is a shell script under `follow --lease`.
type followedProcess struct {
	t      testing.TB
	cmd    *exec.Cmd
	input  io.WriteCloser
	lines  chan string
	errors harness.Output
}

// startFollowedProcess starts a script with no other variable of the sidecar than its event socket.
func startFollowedProcess(t testing.TB, events, lease, script string, flags ...string) *followedProcess {
	t.Helper()
	args := append(append([]string{"follow", "--lease", lease}, flags...), "--", "sh", "-c", script)
	k := &followedProcess{t: t, cmd: exec.CommandContext(t.Context(), harness.Binary(t, "plain"), args...), lines: make(chan string, 16)}
	k.cmd.Env, k.cmd.Stderr = []string{"PATH=" + os.Getenv("PATH"), "FENCERIDER_EVENTS_SOCKET=" + events}, &k.errors
	var err error
	k.input, err = k.cmd.StdinPipe()
	require.NoError(t, err)
	output, err := k.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, k.cmd.Start())
	go func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			k.lines <- lines.Text()
		}
		k.lines <- outputEnds
	}()
	return k
}

// outputEnds is the last line of a tool. It comes when no process has the tool's output open.
const outputEnds = "the output ends"

func (k *followedProcess) expectOutput(want string) {
	k.t.Helper()
	require.Equal(k.t, want, harness.Receive(k.t, want, k.lines), k.errors.String())
}

// expectEcho checks that the tool cat runs.
func (k *followedProcess) expectEcho() {
	k.t.Helper()
	fmt.Fprintln(k.input, "here")
	k.expectOutput("here")
}

func (k *followedProcess) expectExit(want int) {
	k.t.Helper()
	k.expectOutput(outputEnds)
	_ = k.cmd.Wait()
	require.Equal(k.t, want, k.cmd.ProcessState.ExitCode(), k.errors.String())
}

// followFixture is a sidecar whose worker has a job of the target a.
type followFixture struct {
	*harness.Sidecar
	events, lease string
	channel       *amqp091.Channel
	delivery      amqp091.Delivery
}

func newFollowFixture(t *testing.T, rule ...string) followFixture {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs(rule...)
	x := followFixture{Sidecar: w.Start("plain", "FENCERIDER_TTL_DEFAULT=60s")}
	x.WaitReady()
	w.QueueJobs("a")
	var deliveries <-chan amqp091.Delivery
	x.channel, deliveries = harness.StartConsumer(x.Sidecar, w.Queue+"-jobs", 1)
	x.delivery = harness.AwaitJob(w, deliveries)
	x.events, x.lease = filepath.Join(x.Dir, "s", "events.sock"), fmt.Sprint(x.delivery.Headers[jobs.HeaderJobLease])
	return x
}

func (x followFixture) cat(lease string) *followedProcess {
	x.World.T.Helper()
	tool := startFollowedProcess(x.World.T, x.events, lease, "cat")
	tool.expectEcho()
	return tool
}

func TestFollowStopsProcessGroupOfStaleAttemptAndReportsNoStop(t *testing.T) {
	t.Parallel()
	x := newFollowFixture(t)
	tool := startFollowedProcess(t, x.events, x.lease, `trap '' TERM; (trap 'echo asked' TERM; echo up; while :; do sleep 1; done) & wait`, "--grace", "5s")
	tool.expectOutput("up")

	x.World.InvalidateLease(harness.Identity(t, "a"), leaseclient.StateRevoked)

	tool.expectOutput("asked")
	tool.expectExit(5)
	assert.Contains(t, tool.errors.String(), "the job lost its lease: ")
	startFollowedProcess(t, x.events, x.lease, "echo starts").expectExit(5)
	assert.Contains(t, x.StatusJSON(t), `"acknowledged":[]`)
}

func TestFollowStartsNoSubprocessForAFinishedJob(t *testing.T) {
	t.Parallel()
	x := newFollowFixture(t, "lost_job: ends_with_channel")

	require.NoError(t, x.channel.Close())
	x.World.WaitForRelease("a")

	startFollowedProcess(t, x.events, x.lease, "exec sleep 600").expectExit(5)
}

func TestFollowStopsSubprocessOnReleaseButNotOnAck(t *testing.T) {
	t.Parallel()
	x := newFollowFixture(t)
	own := x.MustAcquire(`{"target_id":"own"}`)
	ofMessage, ofOwnLease := x.cat(x.lease), x.cat(own)

	require.NoError(t, x.delivery.Ack(false))
	x.World.WaitForRelease("a")
	x.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, own))

	ofOwnLease.expectExit(5)
	ofMessage.expectEcho()
	require.NoError(t, ofMessage.input.Close())
	ofMessage.expectExit(0)
	assert.Empty(t, ofMessage.errors.String())
}

func TestFollowStopsOnlyAJobsSubprocessWhenTheSidecarDies(t *testing.T) {
	t.Parallel()
	x := newFollowFixture(t)
	ofMessage, ofOwnLease := x.cat(x.lease), x.cat(x.MustAcquire(`{"target_id":"own"}`))

	x.SignalAndWait(syscall.SIGKILL)

	ofMessage.expectExit(5)
	assert.Contains(t, ofMessage.errors.String(), "sidecar_gone")
	leasetest.Eventually(t, "the other tool's listener notices", func() bool { return strings.Contains(ofOwnLease.errors.String(), "cannot listen") })
	ofOwnLease.expectEcho()
	require.NoError(t, ofOwnLease.input.Close())
	ofOwnLease.expectExit(0)
}

func TestFollowPassesOnStreamsSignalsAndTheExitCodeWithoutASidecar(t *testing.T) {
	t.Parallel()
	const script = `trap 'echo usr1' USR1; trap 'echo oops >&2; exit 9' TERM; read -r line; echo "$line"; while :; do sleep 0.1; done`
	for _, lease := range []string{"", "lease_a"} {
		tool := startFollowedProcess(t, "/nonexistent/events.sock", lease, script)
		tool.expectEcho()

		require.NoError(t, tool.cmd.Process.Signal(syscall.SIGUSR1))
		tool.expectOutput("usr1")
		require.NoError(t, tool.cmd.Process.Signal(syscall.SIGTERM))

		tool.expectExit(9)
		assert.Contains(t, tool.errors.String(), "oops")
		assert.Equal(t, lease != "", strings.Contains(tool.errors.String(), "cannot listen"), "a warning")
	}
}

func TestFollowRefusesABadLeaseAndARestart(t *testing.T) {
	t.Parallel()
	for want, tool := range map[string]*followedProcess{
		"--lease: must start":                       startFollowedProcess(t, "", "b'lease_a'", "echo starts"),
		"--restart cannot be combined with --lease": startFollowedProcess(t, "", "lease_a", "echo starts", "--restart"),
	} {
		tool.expectExit(2)
		assert.Contains(t, tool.errors.String(), want)
	}
}
