package starintel

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// patience bounds each wait of a test.
	patience = 3 * time.Minute
	// pollEvery is the pause between two looks at the stores. quietPolls of them in a row must find no work before the verdicts.
	pollEvery  = 200 * time.Millisecond
	quietPolls = 5
)

// tapQueue gets a copy of the messages that the test judges.
var tapQueue = Queue{"tap", DocumentsExchange, "#"}

var queues = []Queue{actorQueue, IngestQueue, updateQueue, targetsQueue, eventsQueue, tapQueue}

// recurring are the targets that keep the system at work. The first is stored before a server starts, and the others come by queue.
var recurring = []string{"alpha", "beta", "gamma"}

// setup says how a system differs from that of the manual.
type setup struct {
	// replicas is the number of servers, and that of actors; 0 means 1.
	replicas int
	cluster  bool
	// impatient makes the servers' sidecars refuse a write early in an outage. On a busy machine, starts can then fail.
	impatient bool
	// The other fields change the build, the policy and the settings of the servers' sidecars.
	build    string
	edit     func(policy string) string
	settings []string
}

// system is StarIntel with its servers and actors, on a Valkey of its own.
type system struct {
	Names
	t     *testing.T
	setup setup
	nodes []*harness.DedicatedStore
	// ofServers and ofActors have the two namespaces.
	ofServers, ofActors *harness.World
	director            string
	members             map[string]*member
	servers             []*member
	// resting stops the timers. Each step but a tick sets active.
	resting, active atomic.Bool
	// asking guards the test's channel, which takes one request at a time.
	asking sync.Mutex

	mu sync.Mutex
	// traps are the faults that wait for their step.
	traps []*trap
	// awaited has a channel for each moment that ends a fault.
	awaited map[pendingStep]chan struct{}
	// messages are those of the tap, without retries.
	messages []tapped
	// forbidden has the writes of acceptances that begin after the end of their lease.
	forbidden    map[string]bool
	failedStarts []string
}

// tapped is a message with the token of its stamp. Its kind is the second word of its routing key.
type tapped struct {
	Message
	kind  string
	token int64
}

// The kinds of tapped messages.
var (
	inputs     = []string{"ingest", "update"}
	events     = []string{string(create), string(replace)}
	dispatches = []string{"target"}
)

// start runs a system until the test ends. It returns when each server has started, or one has failed to.
func start(t *testing.T, o setup) *system {
	s := &system{t: t, setup: o, members: map[string]*member{}, awaited: map[pendingStep]chan struct{}{}, forbidden: map[string]bool{}}
	s.createNamespaces(o.cluster)
	s.Names = Names{Database: "starintel" + s.ofServers.DB, Unique: s.ofServers.Queue}
	s.createDatabase()
	deliveries := s.createQueues()
	director := httptest.NewUnstartedServer(http.HandlerFunc(s.direct))
	t.Cleanup(director.Close)
	s.director = "http://" + director.Listener.Addr().String()

	server, actor := serversRecipe(t), actorsRecipe(t)
	server.environment = append(server.environment, o.settings...)
	if o.impatient {
		server.environment = append(server.environment,
			"FENCERIDER_WRITE_TIMEOUT="+shortWriteTimeout.String(), "FENCERIDER_LEND_WAIT=1s", "FENCERIDER_LEND_IDLE=200ms")
	}
	actor.environment = append(actor.environment, "FENCERIDER_NO_CONSUMER_TIMEOUT=4s")
	if shipped := server.policy; o.edit != nil {
		server.policy = o.edit(shipped)
		require.NotEqual(t, shipped, server.policy, "the edit does not fit the policy")
	}
	for n := range max(o.replicas, 1) {
		m := s.add(fmt.Sprint("server-", n), s.ofServers, cmp.Or(o.build, "guarded"), server)
		m.process.starting = true
		s.servers = append(s.servers, m)
		s.add(fmt.Sprint("actor-", n), s.ofActors, "guarded", actor)
	}

	director.Start()
	var group sync.WaitGroup
	t.Cleanup(group.Wait)
	group.Go(func() { s.tap(deliveries) })
	// The servers take turns, since only one can create the databases.
	for _, m := range s.members {
		m.launch()
		group.Go(func() { m.supervise(t.Context()) })
		s.awaitServer(m, "starts", func(p process) bool { return !p.starting })
	}
	return s
}

func (s *system) createNamespaces(cluster bool) {
	if cluster {
		// With this setting, a client looks for all nodes at the address of the first, and so stays on its links.
		nodes := harness.NewCluster(s.t, "--cluster-preferred-endpoint-type", "unknown-endpoint")
		s.nodes, s.ofServers, s.ofActors = nodes, nodes.World(), nodes.World()
		return
	}
	store := harness.NewStore(s.t)
	s.nodes, s.ofServers, s.ofActors = []*harness.DedicatedStore{store}, store.World(), store.World()
}

// database returns a database past the sidecars.
func (s *system) database(name string) Database {
	return Database{URL: s.ofServers.Couch.JoinPath(name).String(), HTTP: http.DefaultClient}
}

// createDatabase stores what StarIntel has before it is fenced: documents without stamps, and a target without an acceptance.
func (s *system) createDatabase() {
	ctx, db := s.t.Context(), s.database(s.Database)
	s.t.Cleanup(func() {
		for _, name := range []string{s.Database, s.eventsDatabase(), s.authDatabase()} {
			_, _ = s.database(name).request(context.WithoutCancel(ctx), http.MethodDelete, "", nil)
		}
	})
	_, err := db.request(ctx, http.MethodPut, "?q=1", nil)
	require.NoError(s.t, err)
	require.NoError(s.t, write(ctx, db, Document{Message: newTarget(recurring[0])}))
	for _, id := range recurring {
		require.NoError(s.t, write(ctx, db, Document{Message: Message{ID: hostPrefix + id}}))
	}
}

// createQueues returns the deliveries of the tap.
func (s *system) createQueues() <-chan amqp091.Delivery {
	ch := s.ofServers.Channel
	s.t.Cleanup(func() { s.Remove(ch, queues...) })
	for _, q := range queues {
		require.NoError(s.t, s.Declare(ch, q))
	}
	deliveries, err := s.ofActors.Channel.ConsumeWithContext(s.t.Context(), s.Of(tapQueue.Name), "", true, false, false, false, nil)
	require.NoError(s.t, err)
	return deliveries
}

func newTarget(id string) Message {
	target := Message{ID: id, Type: "target", Event: rand.Text()}
	target.Data.Actor, target.Data.Recurring = "nmap", slices.Contains(recurring, id)
	return target
}

func (s *system) send(exchange, routingKey string, m Message) {
	require.NoError(s.t, s.ofServers.Channel.Publish(s.Of(exchange), routingKey, false, false, m.Publishing()))
}

func (s *system) sendTarget(id string) {
	s.send(DocumentsExchange, "documents.ingest.target", newTarget(id))
}

// warmUp sends the recurring targets and a line of an actor's log, and waits for their results.
func (s *system) warmUp() {
	s.t.Helper()
	require.Empty(s.t, s.checkStarts())
	for _, id := range recurring[1:] {
		s.sendTarget(id)
	}
	s.send(eventsExchange, "event.scan", Message{ID: "line"})
	s.await("the line of the log is stored", func() bool {
		line, err := read[Document](s.t.Context(), s.database(s.eventsDatabase()), "line")
		return err == nil && line.Rev != ""
	})
	s.awaitProgress()
}

func (s *system) tap(deliveries <-chan amqp091.Delivery) {
	for d := range deliveries {
		if d.Headers[retriesHeader] != nil {
			continue
		}
		m := tapped{kind: strings.Split(d.RoutingKey, ".")[1], token: harness.Token(d)}
		assert.NoError(s.t, json.Unmarshal(d.Body, &m.Message))
		s.mu.Lock()
		s.messages = append(s.messages, m)
		s.mu.Unlock()
	}
}

// tapped returns the messages of some kinds that the tap has received so far.
func (s *system) tapped(kinds []string) []tapped {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.messages), func(m tapped) bool { return !slices.Contains(kinds, m.kind) })
}

// direct answers a member that is about to take a step. The step fails if the answer is not 200.
func (s *system) direct(w http.ResponseWriter, r *http.Request) {
	at := pendingStep{who: s.members[r.FormValue("who")], step: Step(r.FormValue("step")), subject: r.FormValue("subject")}
	if slices.Contains(accepting, at.step) {
		at.subject, at.write, _ = strings.Cut(at.subject, " ")
	}
	// A timer skips its round behind a backlog, which would grow without end on a slow machine.
	roundWanted := at.step == tick && !s.resting.Load() && !s.backlog()
	if !s.recordStep(at, roundWanted) || !s.triggerTrap(at) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

// recordStep keeps what a step says about its process. It reports whether the step goes on.
func (s *system) recordStep(at pendingStep, roundWanted bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch p := &at.who.process; at.step {
	case begin:
		s.t.Logf("%s %s starts", time.Now().Format(time.TimeOnly), at.who.name)
		*p = process{starting: true, begun: true}
		for _, other := range s.servers {
			if other != at.who && other.process.starting && other.process.begun {
				p.overlaps, other.process.overlaps = true, true
			}
		}
	case serving:
		p.starting = false
	case giveUp:
		s.t.Logf("%s gives up its start: %s", at.who.name, at.subject)
		waitsInCircle := p.overlaps && strings.Contains(at.subject, "lease_conflict")
		if !s.setup.impatient && !waitsInCircle && !passingFailure.MatchString(at.subject) {
			s.failedStarts = append(s.failedStarts, at.who.name+": "+at.subject)
		}
	case recur:
		p.schedules = append(p.schedules, at.subject)
	case tick:
		return p.tick(at.subject, roundWanted)
	default:
		s.active.Store(true)
	}
	return true
}

// load reads a document past the sidecars.
func load[Doc stored](s *system, id string) Doc {
	s.t.Helper()
	doc, err := read[Doc](s.t.Context(), s.database(s.Database), id)
	require.NoError(s.t, err)
	return doc
}

func (s *system) await(what string, holds func() bool) {
	s.t.Helper()
	leasetest.EventuallyIn(s.t, patience, what, func() bool {
		time.Sleep(pollEvery) // paces the polling
		return holds()
	})
}

// awaitServer waits for a state of a member's process, and returns that state. A failed start ends the wait.
func (s *system) awaitServer(m *member, what string, holds func(process) bool) (p process) {
	s.t.Helper()
	s.await(m.name+" "+what, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		p = m.process
		return holds(p) || s.failedStarts != nil
	})
	return p
}

// awaitProgress waits until each recurring target has gone through the whole system once more.
func (s *system) awaitProgress() {
	s.t.Helper()
	before := len(s.tapped(inputs))
	for _, id := range recurring {
		s.await("a new result of "+id+" is stored and announced", func() bool {
			doc := load[Document](s, hostPrefix+id)
			return slices.ContainsFunc(s.tapped(inputs)[before:], func(m tapped) bool {
				i := doc.entryOf(m.Event)
				return i >= 0 && doc.Outbox[i].Published
			})
		})
	}
}

// awaitIdle waits until no message and no write is on its way.
func (s *system) awaitIdle() {
	s.t.Helper()
	quiet := 0
	s.await("all queues are empty, and no sidecar has a job", func() bool {
		if quiet++; s.busy() {
			quiet = 0
		}
		return quiet == quietPolls
	})
}

func (s *system) busy() bool {
	s.mu.Lock()
	working := slices.ContainsFunc(s.servers, func(m *member) bool { return m.process.starting || m.process.running != nil })
	s.mu.Unlock()
	if s.active.Swap(false) || working {
		return true
	}
	for _, m := range s.members {
		if m.busy() {
			return true
		}
	}
	return s.backlog() || s.ofServers.HasUnsettledCommits() || s.ofActors.HasUnsettledCommits()
}

// backlog reports whether a message waits in a queue.
func (s *system) backlog() bool {
	s.asking.Lock()
	defer s.asking.Unlock()
	return slices.ContainsFunc(queues, func(q Queue) bool { return s.ofServers.QueueDepth(s.Of(q.Name)) > 0 })
}
