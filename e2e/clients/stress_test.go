package clients

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

var (
	stressSeeds  = flag.Uint64("stress.seeds", 1, "how many seeds TestLibrariesUnderRandomFaults runs, from FENCERIDER_TEST_SEED on")
	stressRounds = flag.Int("stress.rounds", 1, "how often each worker meets each fault in one seed")
	stressBuild  = flag.String("stress.build", "guarded", "the build of the sidecars; with open, the test must fail")
)

// TestLibrariesUnderRandomFaults lets four kinds of worker, each behind its own sidecar, share one queue and a few targets.
// It judges by what CouchDB and RabbitMQ hold, and only reports how long stale attempts take to stop. A seed fixes the jobs and
// the order of each worker's faults, but not the timing.
func TestLibrariesUnderRandomFaults(t *testing.T) {
	t.Parallel()
	var libraries []harness.Library
	for _, name := range []string{"pika", "Celery", "Node", "Go"} {
		libraries = append(libraries, harness.InstallLibrary(t, name))
	}

	var stops []time.Duration
	first := leasetest.Seed(t)
	for seed := first; seed < first+*stressSeeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			x := newStress(t, seed, libraries)
			x.run()
			x.verify()
			stops = append(stops, x.stops...)
		})
	}
	t.Log(describeStops(stops))
}

// stress is the world of one seed.
type stress struct {
	*harness.World
	*ledger
	seed     uint64
	store    *harness.DedicatedStore
	replicas []*replica
	// unfenced is the queue of the messages that no rule fences.
	unfenced string
}

// replica is a worker and its sidecar.
type replica struct {
	kind     string
	sidecar  *harness.Sidecar
	toBroker *leasetest.Link
	// group is the process group of the worker.
	group  int
	frozen atomic.Bool
}

func newStress(t *testing.T, seed uint64, libraries []harness.Library) *stress {
	t.Helper()
	x := &stress{seed: seed, store: harness.NewStore(t), ledger: newLedger()}
	x.World = x.store.World()
	x.unfenced = x.Queue + "-unfenced"
	_, err := x.Channel.QueueDeclare(x.unfenced, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = x.Channel.QueueDelete(x.unfenced, false, false, false) })
	x.WithLibraryJobs(namesLease, nil)
	policy, err := os.ReadFile(x.Policy)
	require.NoError(t, err)
	harness.MustWrite(t, x.Policy, strings.Replace(string(policy), "rabbit:\n", "rabbit:\n  unmatched: pass\n", 1))

	for _, library := range libraries {
		x.replicas = append(x.replicas, x.startReplica(library))
	}
	return x
}

func (x *stress) startReplica(library harness.Library) *replica {
	r := &replica{kind: library.Name}
	var broker string
	r.toBroker, broker = harness.Link(x.T, x.AMQP)
	r.sidecar = x.Start(*stressBuild, "FENCERIDER_AMQP_URL="+broker, "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_TTL_DEFAULT=10s",
		"FENCERIDER_JOB_TIMEOUT=30s", "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LEND_WAIT=2s")
	x.listenTo(r)

	// A worker may exit when its sidecar dies during a write, so a script starts it again.
	pidFile := filepath.Join(x.T.TempDir(), "pid")
	library.Command = append([]string{"sh", "-c", `echo $$ >"$0"; while :; do "$@"; sleep 0.2; done`, pidFile}, library.Command...)
	library.Start(x.World, r.sidecar.WorkerEnv()...)
	leasetest.Eventually(x.T, "the worker starts", func() bool {
		pid, _ := os.ReadFile(pidFile)
		r.group, _ = strconv.Atoi(strings.TrimSpace(string(pid)))
		return r.group > 0
	})
	return r
}

// listenTo waits for a replica's sidecar, and records each loss that it announces.
func (x *stress) listenTo(r *replica) {
	r.sidecar.WaitReady()
	events := r.sidecar.Events()
	go func() {
		for e := range events {
			if lease, _ := e["lease"].(map[string]any); e["event"] == "lease_lost" {
				identity, _ := lease["lock_identity"].(map[string]any)
				token, _ := lease["fencing_token"].(float64)
				x.announce(grant{fmt.Sprint(identity["target_id"]), int64(token)})
			}
		}
	}()
}

// fault disturbs a replica that has a run. length is a random time for which it may last.
type fault func(x *stress, r *replica, victim grant, length time.Duration)

var faults = []fault{
	func(x *stress, _ *replica, victim grant, _ time.Duration) {
		x.endLease(victim, leaseclient.StateRevoked)
	},
	func(x *stress, _ *replica, victim grant, _ time.Duration) {
		x.endLease(victim, leaseclient.StateReleased)
	},
	func(_ *stress, r *replica, _ grant, _ time.Duration) { r.toBroker.Cut() },
	(*stress).stallAndEndLease, (*stress).stallAndEndLease, (*stress).killSidecar,
	func(_ *stress, r *replica, _ grant, length time.Duration) { pause(r.sidecar.Cmd.Process.Pid, length) },
	func(_ *stress, r *replica, _ grant, length time.Duration) { r.stall(func() { time.Sleep(length) }) },
}

// pause stops a process. Here and in the other faults, the sleep is the length of the fault, and no verdict waits for it.
func pause(process int, length time.Duration) {
	_ = syscall.Kill(process, syscall.SIGSTOP)
	time.Sleep(length)
	_ = syscall.Kill(process, syscall.SIGCONT)
}

// endLease ends the present lease of the victim's target, as an operator does. It fails while Valkey is down.
func (x *stress) endLease(victim grant, to leaseclient.State) {
	if lease, err := x.TryInvalidateLease(harness.Identity(x.T, victim.target), to); err == nil {
		x.recordTakenAway(grant{victim.target, int64(lease.Token)})
	}
}

// stallAndEndLease lets runs write before their library has heard of the loss: the commands wait in their sockets when they wake.
func (x *stress) stallAndEndLease(r *replica, _ grant, length time.Duration) {
	r.stall(func() {
		for _, victim := range x.healthyAttemptsOf(r) {
			x.endLease(victim, leaseclient.StateReleased)
		}
		time.Sleep(time.Second + length)
	})
}

// stall stops the worker's processes while a function runs.
func (r *replica) stall(meanwhile func()) {
	r.frozen.Store(true)
	defer r.frozen.Store(false)
	_ = syscall.Kill(-r.group, syscall.SIGSTOP)
	meanwhile()
	_ = syscall.Kill(-r.group, syscall.SIGCONT)
}

func (x *stress) killSidecar(r *replica, _ grant, length time.Duration) {
	old := r.sidecar
	old.SignalAndWait(syscall.SIGKILL)
	x.recordKill(r)
	time.Sleep(length)
	r.sidecar = &harness.Sidecar{World: x.World, Dir: old.Dir, Couch: old.Couch, AMQP: old.AMQP, Admin: old.Admin, Exited: make(chan struct{})}
	r.sidecar.Cmd = exec.Command(old.Cmd.Path, "run")
	r.sidecar.Cmd.Env, r.sidecar.Cmd.Stderr = old.Cmd.Env, r.sidecar
	r.sidecar.Launch()
	x.listenTo(r)
}

func (x *stress) random(stream int) *rand.Rand { return rand.New(rand.NewPCG(x.seed, uint64(stream))) }

func upTo(rng *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(most)))
}

// run sends jobs until every replica has met its faults, and then waits for the jobs.
func (x *stress) run() {
	stopJobs := x.sendJobs(x.random(0))
	defer stopJobs()

	g := harness.NewGroup(x.T)
	for n, r := range x.replicas {
		g.Go(func() {
			rng, deck := x.random(2+n), slices.Repeat(faults, *stressRounds)
			rng.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
			for _, strike := range deck {
				if retry.Sleep(g.Ctx, upTo(rng, time.Second)) {
					strike(x, r, x.victimIn(r), upTo(rng, 2*time.Second))
				}
			}
		})
	}
	g.Go(func() {
		rng := x.random(1)
		for range *stressRounds {
			time.Sleep(upTo(rng, 10*time.Second)) // spreads the faults
			pause(x.store.Cmd.Process.Pid, upTo(rng, 2*time.Second))
			time.Sleep(upTo(rng, 10*time.Second)) // spreads the faults
			x.store.Restart()
		}
	})
	g.Wait()

	x.enough.Store(true)
	leasetest.EventuallyIn(x.T, 5*time.Minute, "no job is lost, and no target is stuck", func() bool { return x.open.Load() == 0 })
}

// victimIn waits for a healthy run of a replica.
func (x *stress) victimIn(r *replica) grant {
	var runs []grant
	leasetest.EventuallyIn(x.T, 5*time.Minute, r.kind+" runs a job", func() bool {
		runs = x.healthyAttemptsOf(r)
		return len(runs) > 0
	})
	return runs[0]
}
