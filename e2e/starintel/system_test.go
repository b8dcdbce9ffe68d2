package starintel

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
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
	// sidecarTTL outlasts the refusal of a write in an outage, which takes writeTimeout and a probe of two seconds.
	sidecarTTL   = 12 * time.Second
	writeTimeout = 2 * time.Second
	// patience bounds each wait of a test.
	patience = 3 * time.Minute
)

// The queues in which the test keeps a copy of the messages that it judges.
const (
	resultsTap    = "tap.results"
	eventsTap     = "tap.events"
	dispatchesTap = "tap.dispatches"
)

// setup says how a system differs from the shipped one.
type setup struct {
	// replicas is the number of servers, and that of actors.
	replicas int
	// serverBuild is the build of the servers' sidecars. edit, if set, changes their policy.
	serverBuild string
	edit        func(policy string) string
}

// system is StarIntel with its servers and actors, on a Valkey of its own.
type system struct {
	*harness.World
	Names
	t        *testing.T
	store    *harness.OwnStore
	leases   leasetest.StarIntel
	director string
	members  map[string]*member
	// resting stops the timers.
	resting atomic.Bool

	mu sync.Mutex
	// traps are the faults that wait for their step.
	traps []*trap
	// awaited has a channel for each moment that ends a fault.
	awaited map[moment]chan struct{}
	// messages has what the taps have received, by queue.
	messages map[string][]amqp091.Delivery
	// forbidden has the steps that begin after the end of their lease.
	forbidden map[Act]bool
}

// member is a server or an actor, with its sidecar and that sidecar's links.
type member struct {
	begin          func()
	sidecar        atomic.Pointer[harness.Sidecar]
	valkey, broker *leasetest.Link
}

// start runs a system until the test ends, and sends it the targets.
func start(t *testing.T, o setup) *system {
	store := harness.NewStore(t)
	w := store.World()
	s := &system{
		World: w, Names: Names{Database: w.DB, Unique: w.Queue}, t: t, store: store,
		leases:  leasetest.StarIntel{Client: w.Admin, Prefix: leasetest.StarIntelPrefix},
		members: map[string]*member{}, awaited: map[moment]chan struct{}{},
		messages: map[string][]amqp091.Delivery{}, forbidden: map[Act]bool{},
	}
	remove, err := s.Declare(w.Channel, map[string]string{
		ingestQueue: "documents.ingest.#", targetsQueue: "documents.target.new", actorQueue: "documents.target.dispatch.#",
		resultsTap: "documents.ingest.#", eventsTap: "documents.new.#", dispatchesTap: "documents.target.dispatch.#",
	})
	t.Cleanup(remove)
	require.NoError(t, err)
	director := httptest.NewUnstartedServer(http.HandlerFunc(s.direct))
	t.Cleanup(director.Close)
	s.director = "http://" + director.Listener.Addr().String()

	servers, actors := s.policy("starintel-server.yaml", o.edit), s.policy("starintel-one-lock.yaml", nil)
	for n := range o.replicas {
		s.add(fmt.Sprint("server-", n), o.serverBuild, servers)
		s.add(fmt.Sprint("actor-", n), "guarded", actors)
	}
	director.Start()
	var group sync.WaitGroup
	t.Cleanup(group.Wait)
	for _, m := range s.members {
		m.begin()
		group.Go(func() { m.supervise(t.Context()) })
	}
	for _, queue := range []string{resultsTap, eventsTap, dispatchesTap} {
		deliveries, err := w.Channel.ConsumeWithContext(t.Context(), s.Names.Queue(queue), "", true, false, false, false, nil)
		require.NoError(t, err)
		group.Go(func() { s.tap(queue, deliveries) })
	}
	for _, id := range targets {
		message := amqp091.Publishing{Body: fmt.Appendf(nil, `{"_id": %q}`, id)}
		require.NoError(t, w.Channel.Publish(s.Exchange(), "documents.target.new", false, false, message))
	}
	s.awaitProgress()
	return s
}

// policy returns the path of a shipped policy with the system's names.
func (s *system) policy(name string, edit func(string) string) string {
	shipped, err := os.ReadFile(filepath.Join("deploy", "policies", name))
	require.NoError(s.t, err)
	text, path := string(shipped), filepath.Join(s.t.TempDir(), name)
	if edit != nil {
		text = edit(text)
		require.NotEqual(s.t, string(shipped), text, "the edit does not fit the policy")
	}
	harness.MustWrite(s.t, path, s.Names.Policy(text))
	return path
}

// add prepares a member.
func (s *system) add(name, build, policy string) {
	valkey, valkeyURL := harness.Link(s.t, s.Valkey)
	broker, brokerURL := harness.Link(s.t, s.AMQP)
	m := &member{valkey: valkey, broker: broker}
	s.members[name] = m
	program, err := os.Executable()
	require.NoError(s.t, err)
	part, err := json.Marshal(role{
		Names: s.Names, Name: name, Director: s.director, Valkey: s.store.Addr, CouchLogin: s.Couch.User.String(), AMQPLogin: s.AMQP.User.String(),
	})
	require.NoError(s.t, err)
	settings := []string{
		roleVariable + "=" + string(part), "FENCERIDER_POLICY_FILE=" + policy, "FENCERIDER_STARINTEL_PREFIX=" + leasetest.StarIntelPrefix,
		"FENCERIDER_VALKEY_URL=" + valkeyURL, "FENCERIDER_AMQP_URL=" + brokerURL, "FENCERIDER_LOG_LEVEL=warn",
		"FENCERIDER_AUDIT_FILE=" + filepath.Join(s.t.TempDir(), "audit"),
		"FENCERIDER_TTL_DEFAULT=" + sidecarTTL.String(), "FENCERIDER_WRITE_TIMEOUT=" + writeTimeout.String(), "FENCERIDER_LEND_PAUSE=1s",
		"FENCERIDER_LEND_IDLE=200ms", "FENCERIDER_LEND_WAIT=1s",
	}
	if strings.HasPrefix(name, "actor") {
		settings = append(settings, "FENCERIDER_NO_CONSUMER_TIMEOUT=4s")
	}
	m.begin = func() { m.sidecar.Store(s.StartWith(build, nil, []string{"exec", "--", program}, settings...)) }
}

// supervise starts a member again whenever its sidecar exits, as systemd would, until ctx ends.
func (m *member) supervise(ctx context.Context) {
	for {
		select {
		case <-m.sidecar.Load().Exited:
		case <-ctx.Done():
		}
		if !retry.Sleep(ctx, time.Second) {
			return
		}
		m.begin()
	}
}

// tap keeps the messages of a queue.
func (s *system) tap(queue string, deliveries <-chan amqp091.Delivery) {
	for d := range deliveries {
		s.mu.Lock()
		s.messages[queue] = append(s.messages[queue], d)
		s.mu.Unlock()
	}
}

// tapped returns what a tap has received so far.
func (s *system) tapped(queue string) []amqp091.Delivery {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.messages[queue])
}

// direct answers a member that is about to take a step. The step fails if the answer is not 200.
func (s *system) direct(w http.ResponseWriter, r *http.Request) {
	at := moment{who: s.members[r.FormValue("who")], step: Step(r.FormValue("step"))}
	at.subject, at.leaseID, _ = strings.Cut(r.FormValue("subject"), " ")
	if at.step == schedule && s.resting.Load() || !s.spring(at) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

// load reads a document past the sidecars.
func load[Doc Document | Acceptance](s *system, id string) Doc {
	s.t.Helper()
	doc, err := Load[Doc](s.t.Context(), &Server{Names: s.Names, CouchDB: strings.TrimSuffix(s.Couch.String(), "/"), HTTP: http.DefaultClient}, id)
	require.NoError(s.t, err)
	return doc
}

// awaitProgress waits until each target has gone through the whole system once more.
func (s *system) awaitProgress() {
	s.t.Helper()
	before := len(s.tapped(resultsTap))
	for _, id := range targets {
		leasetest.EventuallyIn(s.t, patience, "a new result of "+id+" is stored and announced", func() bool {
			time.Sleep(pollEvery) // paces the polling
			outbox := load[Document](s, documentOf(id)).Outbox
			return slices.ContainsFunc(s.tapped(resultsTap)[before:], func(d amqp091.Delivery) bool {
				return slices.Contains(outbox, Entry{Event: d.MessageId, Published: true})
			})
		})
	}
}

// pollEvery is the pause between two looks at the stores. quietPolls of them in a row must find no work before the verdicts.
const (
	pollEvery  = 200 * time.Millisecond
	quietPolls = 5
)

// rest stops the timers, and waits until no message and no write is on its way.
func (s *system) rest() {
	s.t.Helper()
	s.resting.Store(true)
	quiet := 0
	leasetest.EventuallyIn(s.t, patience, "all queues are empty, and no sidecar has a job", func() bool {
		time.Sleep(pollEvery) // paces the polling
		if quiet++; s.busy() {
			quiet = 0
		}
		return quiet == quietPolls
	})
}

func (s *system) busy() bool {
	for _, m := range s.members {
		sidecar := m.sidecar.Load()
		if ready, _ := sidecar.Readiness(); !ready {
			return true
		}
		if sidecar.Metric(`fencerider_jobs{state="waiting"}`)+sidecar.Metric(`fencerider_jobs{state="in_hand"}`) > 0 {
			return true
		}
	}
	return s.Unsettled() || slices.ContainsFunc([]string{ingestQueue, targetsQueue, actorQueue, resultsTap, eventsTap, dispatchesTap}, func(queue string) bool {
		return s.Waiting(s.Names.Queue(queue)) > 0
	})
}
