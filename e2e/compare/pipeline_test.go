package compare

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// Each pipelineEvery-th seed has a pipeline, too.
	pipelineEvery = 2
	// A pipeline has pipelineReplicas workers and pipelineJobs jobs. Each job sends a result and the job of the next step.
	pipelineReplicas, pipelineJobs, messagesPerJob = 2, 5, 2
	// longJob is how long the first job runs at most. That is more than three heartbeats of a worker that blocks.
	longJob = 6 * time.Second
	// pollsPerLongJob is how often a worker asks for a job before the first job may end early.
	pollsPerLongJob = 3 * deliveryLimit
)

// pipelinePolicy has a queue of results and a queue of jobs to fill in. The jobs of the next step pass unfenced.
const pipelinePolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit:
  unmatched: pass
  rules: [{exchange: "", routing_key: %s, identity: {target_id: "{body.order}"}}]
  acks: [{queue: %s, identity: {target_id: "{body.order}"}, acquire: on_delivery, lost_job: ends_with_channel, retry_and_reply: with_job}]
`

// The choices of a pipeline.
type (
	fetching string
	nextStep string
)

const (
	consumes fetching = "consumes"
	blocks   fetching = "sends no heartbeat during a job"
	polls    fetching = "connects for each basic.get"
	cancels  fetching = "consumes and cancels for each job"

	childTask nextStep = "a child task"
	otherID   nextStep = "the same body with another id"
	otherType nextStep = "the same body with another type"
	bodyAlone nextStep = "the same body alone"
)

// pipeline describes workers whose state is outside the fence. They skip a job that a run has begun.
type pipeline struct {
	queue   queueKind
	fetches fetching
	next    nextStep
	// revoked is set if the first job loses its lease between its result and its next step.
	revoked bool
	// orders has the target of each job. The first two jobs have the same one.
	orders []string
}

// generatePipeline returns the pipeline of a seed. Consecutive pipelines go through all ways to fetch jobs.
func generatePipeline(seed uint64) *pipeline {
	r, n := rand.New(rand.NewPCG(seed, 2)), seed/pipelineEvery
	ways := []fetching{consumes, blocks, polls, cancels}
	p := &pipeline{
		queue: oneOf(r, classic, quorum), fetches: ways[n%uint64(len(ways))], next: oneOf(r, childTask, otherID, otherType, bodyAlone),
		orders: []string{"t0", "t0"},
	}
	p.revoked = p.fetches == consumes || n/uint64(len(ways))%3 == 2
	if p.fetches == polls || p.fetches == cancels {
		p.queue = quorum
	}
	for len(p.orders) < pipelineJobs {
		p.orders = append(p.orders, oneOf(r, "t0", "t1", "t2"))
	}
	return p
}

func (p *pipeline) String() string {
	return fmt.Sprintf("%s queue with jobs for %v; the worker %s; the next step is %s; the first job is revoked: %v",
		p.queue, p.orders, p.fetches, p.next, p.revoked)
}

// comparePipeline checks that each message which arrives directly arrives through the sidecars, too.
func comparePipeline(t *testing.T, seed uint64) {
	t.Parallel()
	p := generatePipeline(seed)
	var direct []string
	var beside sync.WaitGroup
	defer beside.Wait()
	beside.Go(func() { t.Run("directly", func(t *testing.T) { direct = newPipelineSide(t, p, "").run() }) })
	fenced := newPipelineSide(t, p, *build)
	arrived := fenced.run()
	beside.Wait()

	require.Len(t, direct, pipelineJobs*messagesPerJob, "directly\n%v", p)
	require.Equal(t, direct, arrived, "make compare SEED=%d SEEDS=1\n%v\n%s", seed, p, fenced.journal)
}

// pipelineSide is one of the two ways in which a pipeline runs.
type pipelineSide struct {
	*pipeline
	t                   *testing.T
	w                   *harness.World
	jobQueue, nextQueue string
	journal             *journal
	// sidecars is empty on the direct side.
	sidecars []*harness.Sidecar
	// begun is the workers' own database. It has the numbers of the jobs that a run has begun.
	begun [pipelineJobs]atomic.Bool
	// The first job closes stopped, and goes on when resumed is closed.
	stopped, resumed chan struct{}
	// asked counts how often a short-lived consumer has got no job.
	asked atomic.Int32
}

// newPipelineSide creates the queues, and starts the sidecars of a build. The direct side has no build.
func newPipelineSide(t *testing.T, p *pipeline, build string) *pipelineSide {
	t.Helper()
	w := harness.NewWorld(t)
	x := &pipelineSide{pipeline: p, t: t, w: w, journal: newJournal(), stopped: make(chan struct{}), resumed: make(chan struct{})}
	var arguments amqp091.Table
	if p.queue == quorum {
		arguments = amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(deliveryLimit)}
	}
	x.jobQueue, x.nextQueue = declare(w, "-jobs", arguments), declare(w, "-next", nil)
	if build == "" {
		return x
	}
	w.Build, w.Policy = build, filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, fmt.Sprintf(pipelinePolicy, w.Queue, x.jobQueue))
	for range pipelineReplicas {
		s := w.Start(build, append([]string{"FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LOG_LEVEL=" + *logLevel}, defaultTimes...)...)
		s.WaitReady()
		x.sidecars = append(x.sidecars, s)
	}
	return x
}

// run runs the jobs, and returns the names of the messages that have arrived, sorted and without repetitions.
func (x *pipelineSide) run() []string {
	ctx, cancel := context.WithTimeout(x.t.Context(), patience)
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	x.send(0)
	for replica := range pipelineReplicas {
		url := x.w.AMQP.String()
		if x.sidecars != nil {
			url = harness.WithHost(x.w.AMQP, x.sidecars[replica].AMQP)
		}
		workers.Go(func() { newStepWorker(x, replica, url).work(ctx) })
	}

	wait(ctx, x.stopped)
	for number := 1; number < pipelineJobs; number++ {
		x.send(number)
	}
	x.holdFirstJob(ctx)
	close(x.resumed)

	var arrived []string
	for len(arrived) < pipelineJobs*messagesPerJob && retry.Sleep(ctx, retryPause) {
		arrived = slices.Concat(arrived, x.take(x.w.Queue), x.take(x.nextQueue))
		arrived = slices.Compact(slices.Sorted(slices.Values(arrived)))
	}
	return arrived
}

// holdFirstJob returns when the first job has met its fault: a revocation, a silence, or a worker that asks for the next job.
func (x *pipelineSide) holdFirstJob(ctx context.Context) {
	if x.revoked {
		x.revoke()
		return
	}
	long, cancel := context.WithTimeout(ctx, longJob)
	defer cancel()
	for before := x.asked.Load(); x.asked.Load() < before+pollsPerLongJob; {
		if !retry.Sleep(long, retryPause) {
			return
		}
	}
}

func (x *pipelineSide) revoke() {
	if x.sidecars == nil {
		return
	}
	leasetest.Eventually(x.t, "the lease of the first job is revoked", func() bool {
		_, err := x.w.TryInvalidateLease(harness.Identity(x.t, x.orders[0]), leaseclient.StateRevoked)
		return err == nil
	})
}

// send publishes a job.
func (x *pipelineSide) send(number int) {
	id := fmt.Sprint(number)
	m := amqp091.Publishing{AppId: id, DeliveryMode: amqp091.Persistent, Body: fmt.Appendf(nil, `{"order":%q}`, x.orders[number])}
	switch x.next {
	case childTask:
		m.Headers = amqp091.Table{"task": "ship", "id": id}
	case otherID:
		m.MessageId = id
	case otherType:
		m.Type = "ship"
	case bodyAlone:
	}
	require.NoError(x.t, x.w.Channel.Publish("", x.jobQueue, false, false, m))
}

// take empties a queue, and returns the names of its messages.
func (x *pipelineSide) take(queue string) (names []string) {
	for {
		m, ok, err := x.w.Channel.Get(queue, true)
		require.NoError(x.t, err)
		if !ok {
			return names
		}
		names = append(names, m.AppId)
	}
}
