package clients

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// framework is a worker in testdata/frameworks. For each job it calls the test, which does the job's work.
type framework struct {
	command []string
	env     []string
	// job returns the message of a job, as the framework's producer sends it.
	job func(order string) amqp091.Publishing
	// attempts is how often a job runs that always fails.
	attempts int
	// succeeded and failed are what the outside hears of a job's end: see [frameworkWorker.endings].
	succeeded, failed string
}

func frameworkFile(t *testing.T, name string) string {
	t.Helper()
	return clientFile(t, filepath.Join("..", "frameworks", name))
}

// orderJob is a job in JSON.
func orderJob(order string) amqp091.Publishing {
	return amqp091.Publishing{ContentType: "application/json", Body: fmt.Appendf(nil, `{"order_id":%q}`, order)}
}

// nodeWorker returns the command and the environment of a script for Node.
func nodeWorker(t *testing.T, script string) (command, env []string) {
	t.Helper()
	dir := harness.NpmInstall(t, frameworkFile(t, "."), ".npmrc")
	return []string{"node", frameworkFile(t, script)}, []string{"NODE_PATH=" + filepath.Join(dir, "node_modules")}
}

func TestFrameworkCelery(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	tryFramework(t, framework{
		command: strings.Fields(harness.Python + " -m celery -A celery_app worker -c 2 --without-mingle --without-gossip"),
		env:     []string{"PYTHONPATH=" + frameworkFile(t, "."), "PYTHONDONTWRITEBYTECODE=1"},
		job: func(order string) amqp091.Publishing {
			job := celeryJob(order)
			job.Headers["task"] = "count"
			return job
		},
		attempts: 3, succeeded: "reply", failed: "error",
	})
}

func TestFrameworkSymfonyMessenger(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "php", "-r", "require 'Symfony/Component/Messenger/Bridge/Amqp/autoload.php';")
	tryFramework(t, framework{
		command: []string{"php", frameworkFile(t, "symfony.php"), "messenger:consume", "jobs", "--sleep=0.05", "-vv"},
		env:     []string{"STATE_DIR=" + t.TempDir()},
		job: func(order string) amqp091.Publishing {
			job := orderJob(order)
			job.Headers = amqp091.Table{"type": "Job"}
			return job
		},
		attempts: 3, failed: "dead letter",
	})
}

func TestFrameworkRascal(t *testing.T) {
	t.Parallel()
	f := framework{job: orderJob, attempts: 3, failed: "dead letter"}
	f.command, f.env = nodeWorker(t, "rascal.js")
	tryFramework(t, f)
}

func TestFrameworkNestJS(t *testing.T) {
	t.Parallel()
	f := framework{attempts: 1, succeeded: "reply", failed: "error"}
	f.job = func(order string) amqp091.Publishing {
		id := leaseclient.NewID("request")
		return amqp091.Publishing{CorrelationId: id, Body: fmt.Appendf(nil, `{"pattern":"count","data":{"order_id":%q},"id":%q}`, order, id)}
	}
	f.command, f.env = nodeWorker(t, "nest.js")
	tryFramework(t, f)
}

func TestFrameworkWatermill(t *testing.T) {
	t.Parallel()
	harness.SkipUnlessPrepared(t, "a client that it compiles")
	exe := filepath.Join(t.TempDir(), "watermill")
	build := exec.Command("go", "build", "-race=false", "-ldflags=-s -w", "-o", exe, ".")
	build.Dir = frameworkFile(t, "watermill")
	harness.MustRun(t, build)
	tryFramework(t, framework{command: []string{exe}, job: orderJob, attempts: 1, succeeded: "result", failed: "dead letter"})
}

// tryFramework observes jobs that succeed. Under the unedited suggestion, each job must then end as it would without a sidecar,
// and a stale attempt must leave no trace.
func tryFramework(t *testing.T, f framework) {
	t.Helper()
	x := newFrameworkWorker(t, f)
	x.start("observe")
	x.send("secret-1", "secret-2", "secret-3")
	for _, order := range []string{"secret-1", "secret-2", "secret-3"} {
		x.awaitOutcome(order, 1, f.succeeded)
	}
	x.stopWorker()
	useSuggestion(t, x.sidecar)

	x.start("enforce")
	x.send(orderRevoked, orderFailsOnce, orderAlwaysFails, orderSucceeds)
	if !harness.WaitForSignal(x.stalled) {
		t.Fatal("the worker does not begin the job whose lease is to be revoked")
	}
	x.InvalidateLease(harness.Identity(t, orderRevoked), leaseclient.StateRevoked)
	x.resume()
	wanted := []struct {
		order        string
		runs, writes int
		ending       string
	}{
		{orderSucceeds, 1, 1, f.succeeded}, {orderFailsOnce, 2, 1, f.succeeded},
		{orderAlwaysFails, f.attempts, 0, f.failed}, {orderRevoked, 2, 1, f.succeeded},
	}
	for _, want := range wanted {
		x.awaitOutcome(want.order, want.runs, want.ending)
	}
	x.WaitForRelease(orderSucceeds, orderFailsOnce, orderAlwaysFails, orderRevoked)
	x.stopWorker()
	x.sidecar.Stop()

	for _, want := range wanted {
		runs, endings := x.attemptsAndOutcomes(want.order)
		if writes := x.fencedWrites(want.order); runs != want.runs || writes != want.writes || endings != want.ending {
			t.Errorf("the job %s has %d runs, %d fenced writes and the endings %q; want %+v", want.order, runs, writes, endings, want)
		}
	}
	for _, left := range x.drain("") {
		// The first worker may have been stopped before its last acknowledgement.
		if !strings.Contains(string(left.Body), "secret") {
			t.Errorf("the job %s is left in its queue", left.Body)
		}
	}
	if !strings.Contains(x.sidecar.Logs(), "discarded the") {
		t.Error("the log names no message of the stale attempt")
	}
}
