package compare

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// step is a part of a task. The values are those of celery_shop.py.
type step string

const (
	stepWrite step = "write"
	stepShip  step = "ship"
	stepSend  step = "send"
)

// libraryFault is the fault of a shop.
type libraryFault struct {
	kind faultKind
	// lasts is long enough for a library to hear of a loss, or to imagine one.
	lasts      time.Duration
	endsLeases bool
}

var shopFaults = []libraryFault{
	{storeOutage, overSilence, true},
	{sidecarStalls, overSilence, true},
	{quit, overSilence, false},
	{reconnect, overPause, true},
	{revocation, overPause, true},
	{storeRestart, brief, false},
}

// shopProcesses is the size of Celery's pool, and the number of struck jobs.
const shopProcesses = 3

// order is a job of a shop. Each has its own target.
type order struct {
	target string
	// meetsFault is set if the worker has the job when the fault begins. A revocation meets only the struck jobs.
	meetsFault bool
	// The first run of a struck job stops before a step, until the fault has begun. A late one stays until the fault's last moment.
	stopsAt step
	late    bool
}

// libraryScenario describes a worker with a library, its jobs and its fault.
type libraryScenario struct {
	library    string
	fault      libraryFault
	namesLease bool
	// The prefetched jobs come while the struck ones wait.
	before, struck, prefetched, after []order

	// These choices are Celery's.
	version, pool                  string
	stops, confirms, commitsItself bool
	// sqlOnly is set if a task writes no document. So a prefetched one reaches its subtask during an outage.
	sqlOnly bool
}

// generateLibraryScenario returns the shop of an odd seed. Consecutive ones go through all faults.
func generateLibraryScenario(seed uint64) libraryScenario {
	r := rand.New(rand.NewPCG(seed, 4))
	s := libraryScenario{
		library: oneOf(r, "Celery", oneOf(r, harness.Libraries...)), namesLease: oneOf(r, false, true),
		fault:   shopFaults[seed/2%uint64(len(shopFaults))],
		version: oneOf(r, "Debian", "celery-5.5", "celery-latest"), pool: oneOf(r, "prefork", "prefork", "threads"),
		stops: oneOf(r, true, true, false), confirms: oneOf(r, false, true), commitsItself: oneOf(r, false, true),
	}
	if firstRound := seed/2 < uint64(len(shopFaults)); firstRound {
		s.library = "Celery"
	}
	s.sqlOnly = s.usesCelery() && oneOf(r, false, true)
	// When a connection breaks, chance decides about its next message without a confirm, also directly.
	s.confirms = s.confirms || s.fault.kind == reconnect
	for i, late := range [shopProcesses]bool{false, true, oneOf(r, false, true)} {
		s.struck = append(s.struck, s.faultedOrder(r, fmt.Sprint("struck", i), late))
		s.before = append(s.before, order{target: fmt.Sprint("before", i)})
		if s.fault.kind == quit {
			continue
		}
		s.after = append(s.after, order{target: fmt.Sprint("after", i)})
		if s.usesCelery() {
			s.prefetched = append(s.prefetched, order{target: fmt.Sprint("prefetched", i), meetsFault: s.fault.kind != revocation})
		}
	}
	return s
}

func (s libraryScenario) faultedOrder(r *rand.Rand, key string, late bool) order {
	o := order{target: key, meetsFault: true, stopsAt: oneOf(r, stepWrite, stepShip, stepSend), late: late}
	if s.usesCelery() {
		return o
	}
	// The other workers write and send in one step. They crash if a broker does not answer their login, so none writes during a stall.
	o.stopsAt = oneOf(r, stepWrite, stepShip)
	o.late = o.late || o.stopsAt == stepWrite && s.fault.kind == sidecarStalls
	return o
}

func (s libraryScenario) usesCelery() bool { return s.library == "Celery" }

// worker returns an installed library with the shop's choices.
func (s libraryScenario) worker(l harness.Library, pythons map[string]string) harness.Library {
	if !s.usesCelery() {
		l.Env = append([]string{"WORKER_STAYS=1"}, l.Env...)
		return l
	}
	const arguments = "-m celery -A celery_shop worker -c %d -P %s --without-mingle --without-gossip"
	python := cmp.Or(pythons[s.version], harness.Python)
	l.Command = append([]string{python}, strings.Fields(fmt.Sprintf(arguments, shopProcesses, s.pool))...)
	l.Env = []string{
		fmt.Sprintf(`WORKER_INSTALL={"stop": %t}`, s.stops),
		fmt.Sprint("WORKER_CONFIRMS=", s.confirms),
		fmt.Sprint("WORKER_COMMITS_ITSELF=", s.commitsItself),
		fmt.Sprint("WORKER_SQL_ONLY=", s.sqlOnly),
		"WORKER_POOL=" + s.pool,
	}
	return l
}

func TestLibraryWorkersBehaveNoWorseBehindSidecar(t *testing.T) {
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	harness.Binary(t, *build)
	source := harness.SourceOf(t, *build)
	if _, err := os.Stat(filepath.Join(source, "leaseclient/python")); err != nil && source != "." {
		t.Skipf("%s has no libraries", *build) // only with a RELEASE before v0.10.0
	}
	// No job waits behind an installation.
	pythons, installed := harness.Pythons(t), map[string]harness.Library{}
	for seed := *firstSeed | 1; seed < *firstSeed+*seeds; seed += 2 {
		if name := generateLibraryScenario(seed).library; installed[name].Name == "" {
			installed[name] = harness.InstallLibraryFrom(t, name, source)
		}
	}
	t.Parallel()

	for seed := *firstSeed | 1; seed < *firstSeed+*seeds; seed += 2 {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			s := generateLibraryScenario(seed)
			t.Logf("make compare SEED=%d SEEDS=1: %+v", seed, s)
			s.compare(t, s.worker(installed[s.library], pythons))
		})
	}
}

// compare plays the shop directly, and then through a sidecar.
func (s libraryScenario) compare(t *testing.T, worker harness.Library) {
	var direct map[order]jobOutcome
	t.Run("directly", func(t *testing.T) { direct = newLibrarySide(t, s, worker, "").run() })
	require.NotEmpty(t, direct, "the direct side has not run")
	for o, f := range direct {
		written := f.documents > 0 || s.sqlOnly
		require.True(t, written && f.messages > 0 && len(f.shippedBy) > 0, "directly, %s has %+v", o.target, f)
	}

	for o, fenced := range newLibrarySide(t, s, worker, *build).run() {
		problems, exceptions := s.check(o, direct[o], fenced)
		for _, problem := range problems {
			t.Errorf("%s, %s: %s: %s", s.library, s.fault.kind, o.target, problem)
		}
		for _, exception := range exceptions {
			t.Logf("%s, %s: documented exception: %s", s.fault.kind, o.target, exception)
		}
	}
}
