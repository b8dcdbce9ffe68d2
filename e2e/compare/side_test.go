package compare

import (
	"context"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// patience bounds each wait of a side.
	patience = 90 * time.Second
	// orderGap is the time between two deliveries to different consumers from which on they have an order.
	orderGap = time.Second
	// retryDelay is how long the delay queue keeps a job, in milliseconds.
	retryDelay int32 = 300
)

// policyText has a database, a queue of results and a queue of jobs to fill in. The workers end a job before they open a new channel.
const policyText = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: %s, identity: {target_id: "{doc.target}"}}]}
rabbit:
  rules: [{exchange: "", routing_key: %s, identity: {target_id: "{header.target}"}}]
  acks: [{queue: %s, identity: {target_id: "{header.target}"}, acquire: on_delivery, lost_job: ends_with_channel, retry_and_reply: %s}]
`

// defaultTimes undoes the short time limits of the harness, which a busy machine would exceed.
var defaultTimes = []string{"FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_SWEEP_INTERVAL=5s"}

// signals are closed when the fault of a wave has begun, and when it is over.
type signals struct{ begun, over chan struct{} }

// side is one of the two ways in which the jobs of a scenario run.
type side struct {
	*scenario
	t                               *testing.T
	w                               *harness.World
	jobQueue, delayQueue, deadQueue string
	journal                         *journal
	signals                         map[*wave]signals
	clients                         []*connection
	subscribed                      atomic.Int32
	faultBegan                      time.Time
	stop                            workerStop

	// The ways of workers and sidecars to the servers. The tap is in front of the broker's link.
	couch, broker *leasetest.Link
	tap           *tap

	// These fields are empty on the direct side.
	sidecars        []*harness.Sidecar
	valkey          *harness.DedicatedStore
	store, registry *leasetest.Link
	// longOutages has the waves in which Valkey was down for longer than a write waits.
	longOutages map[*wave]bool

	// messages has the results and the dead letters that were taken out of their queues.
	messages map[int]stored
}

// newSide creates the queues, and starts the sidecars of a build. The direct side has no build.
func newSide(t *testing.T, sc *scenario, build string) *side {
	t.Helper()
	s := &side{
		scenario: sc, t: t, journal: newJournal(),
		signals: map[*wave]signals{}, longOutages: map[*wave]bool{}, messages: map[int]stored{},
	}
	for _, w := range sc.waves {
		s.signals[w] = signals{make(chan struct{}), make(chan struct{})}
	}
	if build == "" {
		s.w = harness.NewWorld(t)
	} else {
		s.valkey = harness.NewStore(t, "--repl-diskless-sync-delay", "0")
		s.store = leasetest.NewLink(t, s.valkey.Addr)
		address := &url.URL{Scheme: "valkey", Host: s.store.Addr()}
		s.w = harness.NewWorldOn(t, address, address)
	}
	s.couch, s.broker = leasetest.NewLink(t, s.w.Couch.Host), leasetest.NewLink(t, s.w.AMQP.Host)
	s.tap = newTap(t, s.broker.Addr(), s.journal)
	s.deadQueue = declare(s.w, "-dead", nil)
	s.jobQueue = declare(s.w, "-jobs", sc.arguments(s.deadQueue))
	s.delayQueue = declare(s.w, "-delay", amqp091.Table{"x-message-ttl": retryDelay, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": s.jobQueue})
	require.NoError(t, s.w.Channel.Confirm(false), "select confirms")
	if build != "" {
		s.startSidecars(build)
	}
	return s
}

// declare creates a queue, and returns its name.
func declare(w *harness.World, suffix string, arguments amqp091.Table) string {
	name := w.Queue + suffix
	_, err := w.Channel.QueueDeclare(name, true, false, false, false, arguments)
	require.NoError(w.T, err, "declare %s", name)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(name, false, false, false) })
	return name
}

func (s *side) startSidecars(build string) {
	w := s.w
	w.Build = build
	copies := "by_rules"
	if s.afterError == retries {
		copies = "with_job"
	}
	w.Policy = filepath.Join(s.t.TempDir(), "policy.yaml")
	harness.MustWrite(s.t, w.Policy, fmt.Sprintf(policyText, w.DB, w.Queue, s.jobQueue, copies))
	// The registry is a database of the same CouchDB, so a fault of CouchDB strikes the registry, too.
	s.registry = leasetest.NewLink(s.t, s.couch.Addr())
	settings := append([]string{
		"FENCERIDER_COUCHDB_URL=" + harness.WithHost(w.Couch, s.couch.Addr()), "FENCERIDER_REGISTRY_URL=" + harness.WithHost(w.Couch, s.registry.Addr()),
		"FENCERIDER_AMQP_URL=" + harness.WithHost(w.AMQP, s.tap.addr), "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_LOG_LEVEL=" + *logLevel,
	}, defaultTimes...)
	for range s.replicas {
		s.sidecars = append(s.sidecars, w.Start(build, settings...))
	}
	for _, sidecar := range s.sidecars {
		sidecar.WaitReady()
	}
}

// run runs the waves, until one of them does not end.
func (s *side) run() outcome {
	ctx, cancel := context.WithCancel(s.t.Context())
	var workers sync.WaitGroup
	stop := sync.OnceFunc(func() {
		cancel()
		workers.Wait()
		for _, c := range s.clients {
			c.close()
		}
	})
	defer stop()
	for replica := range s.replicas {
		couch, amqp := s.couch.Addr(), s.tap.addr
		if s.sidecars != nil {
			couch, amqp = s.sidecars[replica].Couch, s.sidecars[replica].AMQP
		}
		s.startWorker(ctx, &workers, replica, couch, harness.WithHost(s.w.AMQP, amqp))
	}
	var err error
	played := 0
	for ; played < len(s.waves) && err == nil; played++ {
		err = s.runWave(s.waves[played])
	}
	if err != nil {
		for replica, sidecar := range s.sidecars {
			s.journal.logf("status of replica %d:\n%s", replica, sidecar.StatusJSON(s.t))
		}
	}
	stop()
	return s.outcome(s.waves[:played], err)
}

// runWave sends the jobs of a wave, has its fault strike, and waits for the end of the jobs.
func (s *side) runWave(w *wave) error {
	if err := await(s.t, "every consumer is there", func() bool { return s.consuming() >= s.consumers() }); err != nil {
		return err
	}
	s.send(w.struck)
	if err := await(s.t, "the struck jobs wait for their fault", func() bool { return s.gathered(w) }); err != nil {
		return err
	}
	// Chance would decide whether an outage meets a follower, also directly. So the followers come at the end of an outage.
	outage := w.fault == couchDown || w.fault == brokerDown
	if w.fault == burst {
		s.send(w.followers)
	} else if !outage {
		half := len(w.followers) / 2
		s.send(w.followers[:half])
		retry.Sleep(s.t.Context(), orderGap+orderGap/10)
		s.send(w.followers[half:])
	}
	if err := s.injectFault(w); err != nil {
		return err
	}
	if outage {
		s.send(w.followers)
	}
	return await(s.t, "the jobs end", func() bool { return s.ended(slices.Concat(w.struck, w.followers)) })
}

// injectFault begins the fault of a wave, lets the struck jobs go on, and ends the fault.
func (s *side) injectFault(w *wave) error {
	defer close(s.signals[w].over)
	s.faultBegan = time.Now()
	end := s.beginFault(w)
	s.journal.logf("== %s", w.fault)
	close(s.signals[w].begun)
	if end == nil {
		return nil
	}
	err := await(s.t, "the struck jobs meet the outage", func() bool { return s.outageObserved(w) })
	retry.Sleep(s.t.Context(), w.lasts)
	end()
	s.longOutages[w] = w.outlastsWait(time.Since(s.faultBegan))
	s.journal.logf("== over: %s", w.fault)
	return err
}

// await waits for a condition.
func await(t *testing.T, condition string, met func() bool) error {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for !met() {
		if !retry.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("not within %v: %s", patience, condition)
		}
	}
	return nil
}

func all(jobs []*job, holds func(*job) bool) bool {
	return !slices.ContainsFunc(jobs, func(j *job) bool { return !holds(j) })
}

// consuming returns the number of consumers that RabbitMQ knows.
func (s *side) consuming() int {
	if s.singleActive {
		return int(s.subscribed.Load()) // a quorum queue counts only the active consumer
	}
	q, err := s.w.Channel.QueueDeclarePassive(s.jobQueue, true, false, false, false, nil)
	require.NoError(s.t, err)
	return q.Consumers
}

// send publishes jobs, and waits until their queue has them.
func (s *side) send(jobs []*job) {
	var confirms []*amqp091.DeferredConfirmation
	for _, j := range jobs {
		confirm, err := s.w.Channel.PublishWithDeferredConfirm("", s.jobQueue, false, false, j.message())
		require.NoError(s.t, err, "send %v", j)
		confirms = append(confirms, confirm)
	}
	for i, confirm := range confirms {
		require.True(s.t, confirm.Wait(), "RabbitMQ confirms %v", jobs[i])
	}
}

// gathered reports whether all struck jobs wait for the fault, and whether the results that they have sent have arrived.
func (s *side) gathered(w *wave) bool {
	if !all(w.struck, func(j *job) bool { return s.journal.of(j).waiting }) {
		return false
	}
	found := s.read()
	return w.at == beforeWrite || all(w.struck, func(j *job) bool { return len(found[j.number].results) > 0 })
}

// ended reports whether no worker, sidecar or queue has one of the jobs, and each job has come to an end.
func (s *side) ended(jobs []*job) bool {
	idle := func(j *job) bool {
		unacknowledged, _ := s.tap.state(j)
		p := s.journal.of(j)
		return p.runs > 0 && p.running == 0 && !unacknowledged
	}
	if !all(jobs, idle) || s.w.QueueDepth(s.delayQueue) > 0 || s.w.QueueDepth(s.jobQueue) > 0 {
		return false
	}
	found := s.read()
	return all(jobs, func(j *job) bool {
		_, requeued := s.tap.state(j)
		finished := len(found[j.number].results) > 0 || s.journal.of(j).dropped
		return (found[j.number].deadLetters > 0 || finished && !requeued) && idle(j)
	})
}
