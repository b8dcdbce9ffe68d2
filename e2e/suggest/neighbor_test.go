package suggest

import (
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// neighbor is what happens in a worker beside its healthy jobs.
type neighbor string

const (
	keylessJob    neighbor = "a job without a key"
	privateQueue  neighbor = "a private queue with acknowledgements"
	earlyTask     neighbor = "a task that acknowledges early"
	hungRun       neighbor = "a hung run"
	workerRestart neighbor = "a restart of the worker"
	couchOutage   neighbor = "an outage of CouchDB"
)

// neighbourMark is written by a neighbour. The comparison with a direct run leaves it out.
const neighbourMark = "neighbour"

// The jobs of a neighbour. They have the highest numbers of all jobs, and the three keys have three customers.
var (
	// interrupted has a first run in the neighbour, and is then done by the application's worker.
	interrupted = job{Number: 200, Target: 210, Day: 1, Unseen: atRisk}
	healthy     = []job{{Number: 201, Target: 211, Day: 2, Unseen: atRisk}, {Number: 202, Target: 212, Day: 2, Unseen: atRisk}}
	successor   = job{Number: 203, Target: 210, Day: 2, Unseen: atRisk}
	// The neighbour finishes these jobs by itself.
	quiet      = job{Number: 204, Target: 211, Day: 1, Unseen: atRisk, Quiet: true}
	withoutKey = job{Number: 205, Target: 213, Day: 1, Unseen: newKind, Quiet: true}
)

// addNeighbor draws a neighbour. Any eleven seeds in a row have each one, in an order that no other trait follows.
func (a *application) addNeighbor(r *rand.Rand) {
	all := []neighbor{keylessJob, privateQueue, earlyTask, hungRun, workerRestart, couchOutage}
	order := rand.New(rand.NewPCG(a.seed/6, 2)).Perm(len(all))
	a.brokerNames = r.IntN(2) == 0
	a.setNeighbor(all[order[a.seed%6]])
}

func (a *application) setNeighbor(n neighbor) {
	a.neighbour, a.beside = n, slices.Clone(healthy)
	if a.neighbour != privateQueue {
		a.beside = append(a.beside, interrupted)
	}
	if a.neighbour == workerRestart || a.neighbour == earlyTask {
		a.beside = append(a.beside, successor)
	}
}

// Most generated applications have a habit that weakens a rule, and a weak rule excuses what these neighbours look for.
func TestNeighborOfAStrictSuggestion(t *testing.T) {
	for _, n := range []neighbor{privateQueue, couchOutage} {
		t.Run(string(n), func(t *testing.T) {
			t.Parallel()
			a := &application{
				consuming: prefetching, ids: wordIDs, envelope: flat, naming: byTarget, names: fixedNames,
				call: noCall, common: noCommon, followUp: noFollowUp, event: noEvent, replicas: 1, namesKey: true, brokerNames: true,
			}
			a.addJobs(rand.New(rand.NewPCG(1, 1)))
			a.setNeighbor(n)
			checkApplication(t, a)
		})
	}
}

// runWithNeighbor runs healthy jobs beside the neighbour, under `exec`. Each of them must run once.
func (s *site) runWithNeighbor(of suggestion) {
	if s.neighbour == "" {
		return
	}
	link, throughLink := harness.Link(s.t, s.w.Couch)
	settings := []string{"FENCERIDER_POLICY_FILE=" + of.file}
	if s.neighbour == hungRun {
		settings = s.withShortLimit(of)
	}
	p := s.startSupervised(append(settings, "FENCERIDER_COUCHDB_URL="+throughLink)...)
	unharmed := slices.DeleteFunc(slices.Clone(s.beside), func(j job) bool { return j == interrupted })

	map[neighbor]func(){
		keylessJob:    func() { p.runWithKeylessJob(of, unharmed) },
		privateQueue:  func() { p.runWithPrivateQueue(of, unharmed) },
		earlyTask:     func() { p.runWithEarlyTask(unharmed) },
		hungRun:       func() { p.runWithHungAttempt(unharmed) },
		workerRestart: func() { p.runWithRestart(unharmed) },
		couchOutage:   func() { p.runWithOutage(of, link, unharmed) },
	}[s.neighbour]()

	p.stop()
	s.t.Logf("beside %s, exec has restarted the worker %d times", s.neighbour, p.restarts)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range unharmed {
		assert.Equal(s.t, 1, s.runs[j.Number], "runs of the healthy job %d beside %s", j.Number, s.neighbour)
	}
	assert.Zero(s.t, s.runs[quiet.Number], "further runs of a job that was finished beside %s", s.neighbour)
}

// finishWith lets the application's worker do some further jobs, and the interrupted one.
func (p *supervised) finishWith(jobs []job) {
	p.send(jobs)
	p.startApplication()
	p.awaitJobs(p.beside)
}

// runWithKeylessJob keeps a job without a key at the worker. Meanwhile a run loses its lease, is given up, and goes on to write.
func (p *supervised) runWithKeylessJob(of suggestion, unharmed []job) {
	k := p.manualWorker()
	keyless := k.take(withoutKey)
	assert.NoError(p.t, k.write(withoutKey), "the report says that the writes of a job without a key pass")

	lost := k.take(interrupted)
	if p.revoke(lost) {
		assert.True(p.t, k.write(interrupted) != nil || p.reportsUnfenced(of, interrupted), "a stale attempt that the worker still has is refused")
		lost.finish()
		if k.write(interrupted) == nil && !p.reportsUnfenced(of, interrupted) {
			assert.Contains(p.t, sentencesOf(of), "an attempt that has lost its lease can write too, if the worker has acknowledged",
				"the write of a stale attempt has passed beside a job without a key")
		}
	}
	require.NoError(p.t, lost.channel.Close())

	p.send(unharmed)
	p.startApplication()
	p.awaitJobs(unharmed)
	if p.restarts == 0 {
		keyless.finish()
	} else {
		p.awaitJobs([]job{withoutKey})
	}
	p.awaitJobs(p.beside)
}

// runWithPrivateQueue writes after an acknowledgement, before and after the first event in the private queue.
func (p *supervised) runWithPrivateQueue(of suggestion, unharmed []job) {
	for _, name := range p.generated {
		assert.NotContains(p.t, of.stderr, `queue "`+name, "the report names a queue that the worker no longer has")
	}
	k := p.manualWorker()
	queue, heard := k.listen()
	done := k.take(quiet)
	done.finish()
	leasetest.Eventually(p.t, "the job's lease ends", func() bool {
		return done.lease == "" || p.w.Inspect(done.lease).State != leaseclient.StateActive
	})
	id, _ := p.document(quiet)
	admitted := p.reportsUnfenced(of, quiet) || reportsGap(of.stderr, weaklyFenced, p.w.DB+"-shop", id)

	assert.False(p.t, k.write(quiet) == nil && !admitted, "a write after the acknowledgement has passed, and the report has not said so")

	require.NoError(p.t, p.w.Channel.Publish("", queue, false, false, amqp091.Publishing{}))
	require.True(p.t, harness.WaitForSignal(heard), "the event arrives")
	if k.write(quiet) == nil && !admitted {
		assert.Contains(p.t, of.stderr, weaklyFenced+"all fenced writes, once a private queue", "a write after the acknowledgement has passed")
	}
	p.finishWith(unharmed)
}

// runWithEarlyTask lets a task go on after its acknowledgement, while `exec` restarts the worker: a job waits for a stale attempt.
func (p *supervised) runWithEarlyTask(unharmed []job) {
	k := p.manualWorker()
	k.take(withoutKey).finish()
	lost := k.take(interrupted)
	require.NoError(p.t, lost.channel.Close())

	p.finishWith(unharmed)

	// The jobs of a batch share their lease, so the successor may run together with the repetition of the stale attempt.
	if p.restarts > 0 || lost.lease != "" && !p.batches() {
		assert.Contains(p.t, p.out.String(), "start\nspared", "the restart must leave the task to its pool")
	}
}

// runWithHungAttempt leaves the healthy jobs in the buffer of a thread that hangs. Nobody waits for their keys.
func (p *supervised) runWithHungAttempt(unharmed []job) {
	k := p.manualWorker()
	ch := k.channel(10)
	buffer := k.consume(ch, p.named(p.queue(interrupted)), false)
	p.send([]job{interrupted})
	hung := k.newManualJob(ch, harness.Receive(p.t, "the job that hangs", buffer))
	p.send(unharmed)

	if !p.revoke(hung) {
		// Without leases an operator must restart the worker, as without a sidecar.
		p.stopWorkers()
		p.startApplication()
	}
	p.awaitJobs(p.beside)
}

// runWithRestart ends the worker in the middle of a job, as a supervisor inside the command does. The sidecar runs on.
func (p *supervised) runWithRestart(unharmed []job) {
	p.manualWorker().take(interrupted)
	p.stopWorkers()

	p.finishWith(unharmed)
}

// runWithOutage fails the write of one job, just after a job without a key. Another job at the worker writes nothing.
func (p *supervised) runWithOutage(of suggestion, link *leasetest.Link, unharmed []job) {
	k := p.manualWorker()
	k.take(withoutKey).finish()
	failing := k.take(interrupted)
	// Only a write that needs the lease of its own key shows which of several jobs has failed.
	var other *manualJob
	if !p.reportsUnfenced(of, interrupted) && !strings.Contains(of.text, "acquire: on_write") && !strings.Contains(of.text, "lease: in_hand") {
		other = k.take(quiet)
		p.t.Log("a second job is at the worker during the outage")
	}

	link.SetDown(true)
	require.Error(p.t, k.write(interrupted))
	link.SetDown(false)

	require.NoError(p.t, failing.delivery.Reject(true))
	failing.sync()
	if other != nil {
		other.finish()
	}
	leasetest.Eventually(p.t, "CouchDB is back", func() bool {
		status, _, _ := k.request(http.MethodGet, p.database(interrupted), nil)
		return status == http.StatusOK
	})
	p.stopWorkers()
	p.finishWith(unharmed)
}

// reportsUnfenced reports whether the report says that the document of a job is not fenced.
func (s *site) reportsUnfenced(of suggestion, j job) bool {
	id, _ := s.document(j)
	unseen := s.silent && strings.Contains(of.stderr, "# Not seen: other queues, databases and routing keys stay unfenced.")
	return unseen || reportsGap(of.stderr, notFenced, s.w.DB+"-shop", id) || reportsGap(of.stderr, notFenced, s.named(s.queue(j)), "")
}

// sentencesOf returns a report without the line breaks in its sentences.
func sentencesOf(of suggestion) string { return strings.ReplaceAll(of.stderr, "\n#   ", " ") }
