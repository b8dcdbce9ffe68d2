package clients

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// cannotListen is the warning of every library.
const cannotListen = "fencerider cannot listen"

func TestLibraries(t *testing.T) {
	t.Parallel()
	for _, name := range harness.Libraries {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			library := harness.InstallLibrary(t, name)
			runScenarios(t, library, slices.Concat(libraryScenarios, specialScenarios[name]))
			// Celery and aio-pika have the listener of pika.
			if name != "Celery" && name != "aio-pika" {
				t.Run("orders of events", func(t *testing.T) {
					t.Parallel()
					checkFollowsEvents(t, library)
				})
			}
		})
	}
}

func runScenarios(t *testing.T, library harness.Library, scenarios []libraryScenario) {
	t.Helper()
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			x := newFixture(t, library, s)
			s.play(x)
			x.checkStores()
		})
	}
}

// libraryScenario is a story of one worker and its sidecar.
type libraryScenario struct {
	name   string
	policy harness.LibraryPolicy
	queue  amqp091.Table
	// reconnects is set if the worker loses its channel.
	reconnects bool
	// settings are the sidecar's; env and flags are the worker's.
	settings, env, flags []string
	play                 func(x *fixture)
}

// fixture has the parts of a scenario.
type fixture struct {
	*harness.World
	library                       string
	sidecar                       *harness.Sidecar
	worker                        *harness.LibraryWorker
	startWorker                   func() *harness.LibraryWorker
	toValkey, toBroker, toSidecar *leasetest.Link
	// inTurn is set if a retry can begin only when the lost one has ended.
	inTurn bool
	// wanted has the fencing token of the run behind each write that must arrive.
	wanted []string
}

func newFixture(t *testing.T, library harness.Library, s libraryScenario) *fixture {
	t.Helper()
	x := &fixture{World: harness.NewWorld(t), library: library.Name}
	// After a new connection, Celery's default pool gives tasks to processes that are still busy.
	x.inTurn = s.reconnects && library.Name == "Celery"
	x.WithLibraryJobs(s.policy, s.queue)
	var valkey, broker string
	x.toValkey, valkey = harness.Link(t, x.Valkey)
	x.toBroker, broker = harness.Link(t, x.AMQP)
	x.sidecar = x.Start("guarded", append([]string{
		"FENCERIDER_VALKEY_URL=" + valkey, "FENCERIDER_AMQP_URL=" + broker, "FENCERIDER_LOG_LEVEL=info",
		"FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LEND_WAIT=1s",
	}, s.settings...)...)
	x.sidecar.WaitReady()

	x.toSidecar = leasetest.NewLink(t, x.sidecar.AMQP)
	library.Command = slices.Concat(library.Command, s.flags)
	env := slices.Concat(x.sidecar.WorkerEnv(), s.env, []string{"AMQP_URL=" + harness.WithHost(x.AMQP, x.toSidecar.Addr())})
	x.startWorker = func() *harness.LibraryWorker { return library.Start(x.World, env...) }
	x.worker = x.startWorker()
	return x
}

// job queues a job of a target, and returns its first run and a function that waits for the next one.
func (x *fixture) job(key string) (first *harness.Attempt, next func() *harness.Attempt) {
	x.T.Helper()
	next = x.worker.SendControlled(harness.LibraryJob{Target: key})
	return next(), next
}

// revoke takes the lease of target a away.
func (x *fixture) revoke() { x.InvalidateLease(harness.Identity(x.T, "a"), leaseclient.StateRevoked) }

func (x *fixture) kill() { x.sidecar.SignalAndWait(syscall.SIGKILL) }

// restart replaces a sidecar that has ended.
func (x *fixture) restart() {
	x.T.Helper()
	old := x.sidecar
	x.sidecar = &harness.Sidecar{World: x.World, Dir: old.Dir, Couch: old.Couch, AMQP: old.AMQP, Admin: old.Admin, Exited: make(chan struct{})}
	x.sidecar.Cmd = exec.Command(old.Cmd.Path, "run")
	x.sidecar.Cmd.Env, x.sidecar.Cmd.Stderr = old.Cmd.Env, x.sidecar
	x.sidecar.Launch()
	x.sidecar.WaitReady()
}

// requireWriteAccepted makes a run send a document and a message, which must both arrive.
func (x *fixture) requireWriteAccepted(r *harness.Attempt, key string) {
	x.T.Helper()
	r.Do("write "+key, "201")
	x.wanted = append(x.wanted, fmt.Sprint(r.Token))
}

// requireWriteRefused makes a run send a document and a message, of which none may arrive.
func (x *fixture) requireWriteRefused(r *harness.Attempt, key string) {
	x.T.Helper()
	var status string
	leasetest.Eventually(x.T, "the write gets a final answer", func() bool {
		r.Send("write " + key)
		status = r.ReadLine()
		return status != "503"
	})
	require.Equal(x.T, "403", status)
}

// requireRetryAfter checks that a fault cancels a job, and that only its retry can write from then on.
func (x *fixture) requireRetryAfter(fault, repair func()) (second *harness.Attempt) {
	x.T.Helper()
	first, next := x.job("a")
	x.requireWriteAccepted(first, "a")

	first.RequireInterruptedBy(fault)
	repair()

	return x.requireReplaced(first, next)
}

// requireReplaced makes a stale attempt write, if possible while the next run has its lease in the same worker.
func (x *fixture) requireReplaced(stale *harness.Attempt, next func() *harness.Attempt) (second *harness.Attempt) {
	x.T.Helper()
	if x.inTurn {
		// The sidecar can report a loss shortly before the lease is released or expires.
		leasetest.Eventually(x.T, "the lease ends", func() bool {
			seen, err := x.Store.Inspect(x.T.Context(), leaseclient.InspectRequest{Identity: harness.Identity(x.T, "a"), Deadline: time.Now().Add(time.Minute)})
			if err != nil {
				return leaseclient.CodeOf(err) == leaseclient.CodeNotFound
			}
			return seen.Lease.State != leaseclient.StateActive || seen.Lease.Token > uint64(stale.Token)
		})
		x.requireWriteRefused(stale, "a")
		stale.End()
		second = next()
	} else {
		second = next()
		x.requireWriteRefused(stale, "a")
	}
	x.requireWriteAccepted(second, "a")
	return second
}

// checkStores checks that CouchDB and RabbitMQ have the wanted writes, and no other.
func (x *fixture) checkStores() {
	x.T.Helper()
	var documents, messages []string
	for _, c := range x.Changes() {
		documents = append(documents, c.By)
	}
	seen := map[string]bool{}
	for _, d := range x.DrainQueue() {
		// Settlement repeats the last messages of a sidecar that was killed.
		commit := harness.CommitID(d)
		if harness.Token(d) > 0 && seen[commit] {
			continue
		}
		seen[commit] = true
		var body struct{ By string }
		require.NoError(x.T, json.Unmarshal(d.Body, &body))
		messages = append(messages, body.By)
	}
	assert.ElementsMatch(x.T, x.wanted, documents, "documents")
	assert.ElementsMatch(x.T, x.wanted, messages, "messages")
}
