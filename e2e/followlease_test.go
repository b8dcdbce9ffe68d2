package e2e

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

// followedTool is a shell script under `follow --lease`.
type followedTool struct {
	t      testing.TB
	cmd    *exec.Cmd
	input  io.WriteCloser
	lines  chan string
	errors harness.Output
}

// followTool starts a script with no other variable of the sidecar than its event socket.
func followTool(t testing.TB, events, lease, script string, flags ...string) *followedTool {
	t.Helper()
	args := append(append([]string{"follow", "--lease", lease}, flags...), "--", "sh", "-c", script)
	k := &followedTool{t: t, cmd: exec.CommandContext(t.Context(), harness.Built(t, "plain"), args...), lines: make(chan string, 16)}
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

func (k *followedTool) says(want string) {
	k.t.Helper()
	require.Equal(k.t, want, harness.Next(k.t, want, k.lines), k.errors.String())
}

// echoes checks that the tool cat runs.
func (k *followedTool) echoes() {
	k.t.Helper()
	fmt.Fprintln(k.input, "here")
	k.says("here")
}

func (k *followedTool) exitsWith(want int) {
	k.t.Helper()
	k.says(outputEnds)
	_ = k.cmd.Wait()
	require.Equal(k.t, want, k.cmd.ProcessState.ExitCode(), k.errors.String())
}

// toolStage is a sidecar whose worker has a job of the target a.
type toolStage struct {
	*harness.Sidecar
	events, lease string
	channel       *amqp091.Channel
	delivery      amqp091.Delivery
}

func newToolStage(t *testing.T, rule ...string) toolStage {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithJobs(rule...)
	x := toolStage{Sidecar: w.Start("plain", "FENCERIDER_TTL_DEFAULT=60s")}
	x.Ready()
	w.QueueJobs("a")
	var deliveries <-chan amqp091.Delivery
	x.channel, deliveries = taker(x.Sidecar, w.Queue+"-jobs", 1)
	x.delivery = awaitJob(w, deliveries)
	x.events, x.lease = filepath.Join(x.Dir, "s", "events.sock"), fmt.Sprint(x.delivery.Headers[jobs.HeaderJobLease])
	return x
}

func (x toolStage) cat(lease string) *followedTool {
	x.World.T.Helper()
	tool := followTool(x.World.T, x.events, lease, "cat")
	tool.echoes()
	return tool
}

func TestFollowStopsTheProcessGroupOfALostJobAndReportsNoStop(t *testing.T) {
	t.Parallel()
	x := newToolStage(t)
	tool := followTool(t, x.events, x.lease, `trap '' TERM; (trap 'echo asked' TERM; echo up; while :; do sleep 1; done) & wait`, "--grace", "5s")
	tool.says("up")

	x.World.Take(harness.Target(t, "a"), leaseclient.StateRevoked)

	tool.says("asked")
	tool.exitsWith(5)
	assert.Contains(t, tool.errors.String(), "the job is lost: ")
	followTool(t, x.events, x.lease, "echo starts").exitsWith(5)
	assert.Contains(t, x.Shows(t), `"acknowledged":[]`)
}

func TestFollowRunsNoToolOfAJobThatIsOver(t *testing.T) {
	t.Parallel()
	x := newToolStage(t, "lost_job: ends_with_channel")

	require.NoError(t, x.channel.Close())
	x.World.Released("a")

	followTool(t, x.events, x.lease, "exec sleep 600").exitsWith(5)
}

func TestFollowStopsAToolAtAReleaseButNotAtAnAcknowledgement(t *testing.T) {
	t.Parallel()
	x := newToolStage(t)
	own := x.Acquired(`{"target_id":"own"}`)
	ofMessage, ofOwnLease := x.cat(x.lease), x.cat(own)

	require.NoError(t, x.delivery.Ack(false))
	x.World.Released("a")
	x.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, own))

	ofOwnLease.exitsWith(5)
	ofMessage.echoes()
	require.NoError(t, ofMessage.input.Close())
	ofMessage.exitsWith(0)
	assert.Empty(t, ofMessage.errors.String())
}

func TestFollowStopsOnlyTheToolOfAMessageWhenTheSidecarDies(t *testing.T) {
	t.Parallel()
	x := newToolStage(t)
	ofMessage, ofOwnLease := x.cat(x.lease), x.cat(x.Acquired(`{"target_id":"own"}`))

	x.Ended(syscall.SIGKILL)

	ofMessage.exitsWith(5)
	assert.Contains(t, ofMessage.errors.String(), "sidecar_gone")
	leasetest.Eventually(t, "the other tool's listener notices", func() bool { return strings.Contains(ofOwnLease.errors.String(), "cannot listen") })
	ofOwnLease.echoes()
	require.NoError(t, ofOwnLease.input.Close())
	ofOwnLease.exitsWith(0)
}

func TestFollowPassesOnStreamsSignalsAndTheExitCodeWithoutASidecar(t *testing.T) {
	t.Parallel()
	const script = `trap 'echo usr1' USR1; trap 'echo oops >&2; exit 9' TERM; read -r line; echo "$line"; while :; do sleep 0.1; done`
	for _, lease := range []string{"", "lease_a"} {
		tool := followTool(t, "/nonexistent/events.sock", lease, script)
		tool.echoes()

		require.NoError(t, tool.cmd.Process.Signal(syscall.SIGUSR1))
		tool.says("usr1")
		require.NoError(t, tool.cmd.Process.Signal(syscall.SIGTERM))

		tool.exitsWith(9)
		assert.Contains(t, tool.errors.String(), "oops")
		assert.Equal(t, lease != "", strings.Contains(tool.errors.String(), "cannot listen"), "a warning")
	}
}

func TestFollowRefusesABadLeaseAndARestart(t *testing.T) {
	t.Parallel()
	for want, tool := range map[string]*followedTool{
		"--lease: must start": followTool(t, "", "b'lease_a'", "echo starts"),
		"takes no --restart":  followTool(t, "", "lease_a", "echo starts", "--restart"),
	} {
		tool.exitsWith(2)
		assert.Contains(t, tool.errors.String(), want)
	}
}
