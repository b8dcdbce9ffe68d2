package compare

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// shopPolicy has a database, the rules for messages, a queue of jobs and more for that queue to fill in.
const shopPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: %s, identity: {target_id: "{doc.target}"}}]}
rabbit:
  unmatched: pass
  rules: [%s]
  acks: [{queue: %s, identity: {target_id: "{header.target}"}, acquire: on_delivery, retry_and_reply: with_job, yield_after: 10m, %s}]
`

// librarySide is one of the two ways in which a shop runs.
type librarySide struct {
	libraryScenario
	t        *testing.T
	w        *harness.World
	worker   *harness.LibraryWorker
	director *director
	broker   *leasetest.Link
	sqlite   string
	// messages has the bodies that were taken out of the world's queue.
	messages strings.Builder

	// These fields are nil on the direct side.
	sidecar *harness.Sidecar
	valkey  *harness.DedicatedStore
}

// newLibrarySide starts a worker under the sidecar of a build. The direct side has no build, and does not use its library.
func newLibrarySide(t *testing.T, sh libraryScenario, worker harness.Library, build string) *librarySide {
	s := &librarySide{libraryScenario: sh, t: t, director: newDirector(t, sh), sqlite: filepath.Join(t.TempDir(), "shop.db")}
	if build == "" {
		s.w = harness.NewWorld(t)
	} else {
		s.valkey = harness.NewStore(t)
		s.w = s.valkey.World()
	}
	queue := declare(s.w, "-jobs", nil)
	s.query("CREATE TABLE shipments (target, run)")
	var broker string
	s.broker, broker = harness.Link(t, s.w.AMQP)
	env := []string{"AMQP_URL=" + broker, "WORKER_SQLITE=" + s.sqlite}
	if build == "" {
		s.worker = worker.Start(s.w, append(env, "WORKER_PLAIN=1")...)
		return s
	}

	s.w.Build = build
	s.writePolicy(queue)
	env = append(env, "FENCERIDER_AMQP_URL="+broker, "FENCERIDER_LOG_LEVEL="+*logLevel)
	s.worker, s.sidecar = worker.Exec(s.w, []string{"--grace", "5m"}, append(env, defaultTimes...)...)
	return s
}

func (s *librarySide) writePolicy(queue string) {
	var results, lostJob string
	if !s.usesCelery() {
		results = fmt.Sprintf(`{exchange: "", routing_key: %s, identity: {target_id: "{body.target}"}}`, s.w.Queue)
	}
	if s.namesLease {
		lostJob = "lost_job: names_lease"
	}
	s.w.Policy = filepath.Join(s.t.TempDir(), "policy.yaml")
	harness.MustWrite(s.t, s.w.Policy, fmt.Sprintf(shopPolicy, s.w.DB, results, queue, lostJob))
}

// run runs all jobs, and returns what the stores hold afterwards.
func (s *librarySide) run() map[order]jobOutcome {
	s.send(s.before)
	s.awaitEach("the earlier jobs finish", s.before, jobOutcome.finished)
	s.awaitReleases(s.before)

	s.send(s.struck)
	s.awaitEach("the struck jobs wait for their fault", s.struck, func(f jobOutcome) bool { return f.waiting })
	s.awaitMessages(slices.Concat(s.before, s.struck)) // or chance would decide whether the fault meets them
	s.send(s.prefetched)
	retry.Sleep(s.t.Context(), orderGap) // no event tells when Celery has prefetched a task
	s.injectFault()
	if s.fault.kind != quit { // then no worker is left for a retry
		s.awaitEach("the jobs of the fault finish", slices.Concat(s.struck, s.prefetched), jobOutcome.finished)
	}

	s.send(s.after)
	s.awaitEach("the later jobs finish", s.after, jobOutcome.finished)
	s.awaitReleases(s.after)

	all := slices.Concat(s.before, s.struck, s.prefetched, s.after)
	s.awaitEach("all runs end", all, jobOutcome.allEnded)
	return s.read(all)
}

func (s *librarySide) send(orders []order) {
	for _, o := range orders {
		s.worker.Send(harness.LibraryJob{Target: o.target, Director: s.director.listen(o)})
	}
}

func (s *librarySide) awaitEach(condition string, orders []order, met func(jobOutcome) bool) {
	s.t.Helper()
	require.NoError(s.t, await(s.t, condition, func() bool {
		return !slices.ContainsFunc(orders, func(o order) bool { return !met(s.director.outcomeOf(o)) })
	}))
}

// awaitReleases waits until the sidecar has the acknowledgements of jobs.
func (s *librarySide) awaitReleases(orders []order) {
	if s.sidecar == nil {
		return
	}
	for _, o := range orders {
		s.w.WaitForRelease(o.target)
	}
}

// injectFault plays the fault, and waits for the end of the struck runs.
func (s *librarySide) injectFault() {
	end := s.beginFault()
	s.director.logf("== %s", s.fault.kind)
	close(s.director.begun)
	if s.sidecar != nil {
		retry.Sleep(s.t.Context(), s.fault.lasts) // real leases must have the time to expire
	}
	close(s.director.over)
	// The late runs go on while nobody can tell them anything new.
	retry.Sleep(s.t.Context(), brief)
	end()
	s.director.logf("== over: %s", s.fault.kind)
	s.awaitEach("the struck runs end", s.struck, func(f jobOutcome) bool { return !f.runs[0].ended.IsZero() })
}

// beginFault starts the fault, and returns the function that ends it.
func (s *librarySide) beginFault() (end func()) {
	switch kind := s.fault.kind; {
	case kind == reconnect:
		s.broker.Cut()
	case kind == quit && s.sidecar == nil:
		require.NoError(s.t, s.worker.Process.Signal(syscall.SIGTERM))
	case s.sidecar == nil:
	case kind == quit:
		code, out := s.sidecar.RunCommand("quit")
		require.Zero(s.t, code, out)
	case kind == sidecarStalls:
		s.sidecar.Signal(syscall.SIGSTOP)
		return func() { s.sidecar.Signal(syscall.SIGCONT) }
	case kind == revocation:
		for _, o := range s.struck {
			revoke(s.w, o.target)
		}
	default:
		s.valkey.Kill()
		return s.valkey.Start
	}
	return func() {}
}

// awaitMessages waits for a message of each job that has sent one.
func (s *librarySide) awaitMessages(orders []order) {
	assert.NoError(s.t, await(s.t, "the sent messages arrive", func() bool {
		for _, d := range s.w.DrainQueue() {
			s.messages.Write(d.Body)
		}
		return !slices.ContainsFunc(orders, func(o order) bool {
			f := s.director.outcomeOf(o)
			mayBeLost := s.sidecar != nil && s.sentDuringStall(o, f)
			return f.sent() && !mayBeLost && o.countIn(s.messages.String()) == 0
		})
	}))
}

// countIn returns how often a text of JSON has the job's target as a value.
func (o order) countIn(text string) int { return strings.Count(text, strconv.Quote(o.target)) }

// read adds the contents of the stores to what the director has seen.
func (s *librarySide) read(orders []order) map[order]jobOutcome {
	s.awaitMessages(orders)
	var documents struct {
		Rows []struct{ Doc struct{ Target string } }
	}
	require.NoError(s.t, json.Unmarshal([]byte(s.w.Direct(http.MethodGet, "/_all_docs?include_docs=true", "", http.StatusOK).Body), &documents))
	var shipments []struct {
		Target string
		Run    int
	}
	require.NoError(s.t, json.Unmarshal(s.query("SELECT * FROM shipments"), &shipments))

	fates := map[order]jobOutcome{}
	for _, o := range orders {
		f := s.director.outcomeOf(o)
		f.messages = o.countIn(s.messages.String())
		for _, row := range documents.Rows {
			if row.Doc.Target == o.target {
				f.documents++
			}
		}
		for _, row := range shipments {
			if row.Target == o.target {
				f.shippedBy = append(f.shippedBy, row.Run)
			}
		}
		fates[o] = f
	}
	return fates
}

// query runs a statement in the shop's SQLite, and returns the rows as JSON.
func (s *librarySide) query(statement string) []byte {
	const program = `import json, sqlite3, sys
sql = sqlite3.connect(sys.argv[1], timeout=60)
sql.row_factory = sqlite3.Row
print(json.dumps([dict(row) for row in sql.execute(sys.argv[2])]))`
	return []byte(harness.MustRun(s.t, exec.Command(harness.Python, "-c", program, s.sqlite, statement)))
}
