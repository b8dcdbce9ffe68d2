package starintel

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

var onCluster = flag.Bool("starintel.cluster", false, "run the whole system on a Valkey Cluster of three primaries")

// violationKind is a kind of violation. The package documentation explains each.
type violationKind string

const (
	staleResult   violationKind = "stale result"
	endedLease    violationKind = "ended lease"
	missingEvent  violationKind = "missing event"
	pendingEvent  violationKind = "pending event"
	lostResult    violationKind = "lost result"
	failedStart   violationKind = "failed start"
	endedSchedule violationKind = "ended schedule"
)

// passingFailure matches the reasons for a failed start that the manual names: Valkey is unreachable or too slow, or a consumer
// has a superseded result. The lease of another holder is not among them.
var passingFailure = regexp.MustCompile(
	`lease_backend_unavailable|lease_outcome_unknown|deadline_exceeded|acquired for this write has ended|channel was dropped|superseded`)

// violations has the findings of each verdict.
type violations map[violationKind][]string

func (v violations) add(kind violationKind, finding string) { v[kind] = append(v[kind], finding) }

// check lets each timer run once more and the system come to rest. It then compares CouchDB with the queues.
func (s *system) check() violations {
	s.resting.Store(true)
	defer s.resting.Store(false)
	rounds := s.nextRounds()
	if found := s.checkStarts(); len(found) > 0 {
		return found
	}
	s.awaitIdle()
	found := s.checkStarts()
	announced := map[string]bool{}
	for _, m := range s.tapped(events) {
		announced[m.Extensions.EventID] = true
	}
	for id, tokens := range s.published() {
		doc := load[Document](s, id)
		checkEvents(found, doc, tokens, announced)
		s.checkResults(found, id, doc.Outbox, tokens)
		if doc.Type == "target" {
			s.checkAcceptance(found, id)
		}
	}
	s.checkSchedules(found, rounds)
	s.t.Logf("%d results and targets, %d events, %d dispatches", len(s.tapped(inputs)), len(announced), len(s.tapped(dispatches)))
	return found
}

func (s *system) checkStarts() violations {
	s.mu.Lock()
	defer s.mu.Unlock()
	found := violations{}
	for _, finding := range s.failedStarts {
		found.add(failedStart, finding)
	}
	return found
}

// nextRounds waits until each server has started, and has finished a new round of its timer. It returns these rounds by server.
func (s *system) nextRounds() map[string]*round {
	s.mu.Lock()
	for _, m := range s.servers {
		m.process.running, m.process.finished = nil, nil
	}
	s.mu.Unlock()
	rounds := map[string]*round{}
	for _, m := range s.servers {
		rounds[m.name] = s.awaitServer(m, "runs its timer", func(p process) bool { return p.finished != nil }).finished
	}
	return rounds
}

func (s *system) checkSchedules(found violations, rounds map[string]*round) {
	sent := s.tapped(dispatches)
	for server, r := range rounds {
		for _, id := range r.targets {
			if !slices.ContainsFunc(sent, func(m tapped) bool { return m.ID == id && m.Extensions.Execution == r.id }) {
				found.add(endedSchedule, server+" does not dispatch "+id)
			}
		}
	}
}

// published returns the tokens in the stamps of the actors' results, by document and event. Targets have no stamp.
func (s *system) published() map[string]map[string]int64 {
	tokens := map[string]map[string]int64{}
	for _, m := range s.tapped(inputs) {
		require.True(s.t, m.token > 0 || m.Type == "target", "a result has no stamp")
		if tokens[m.ID] == nil {
			tokens[m.ID] = map[string]int64{}
		}
		tokens[m.ID][m.Event] = m.token
	}
	return tokens
}

// checkEvents compares a document's outbox with the events in the queue.
func checkEvents(found violations, doc Document, tokens map[string]int64, announced map[string]bool) {
	for _, e := range doc.Outbox {
		// The manual names this limit: the retry of a superseded result sends its event, and its mark is refused.
		onlyMarkIsRefused := announced[e.Event] && tokens[e.Event] < tokens[doc.Event]
		switch {
		case e.Published && !announced[e.Event]:
			found.add(missingEvent, e.Event+" of "+doc.ID)
		case !e.Published && !onlyMarkIsRefused:
			found.add(pendingEvent, e.Event+" of "+doc.ID)
		}
	}
}

// checkResults compares the results that a document has stored with those that the actors have published.
func (s *system) checkResults(found violations, id string, stored []Entry, tokens map[string]int64) {
	var highest int64
	for _, e := range stored {
		token, published := tokens[e.Event]
		require.True(s.t, published, "no actor has published %s of %s", e.Event, id)
		if token < highest {
			found.add(staleResult, fmt.Sprintf("%s has stored token %d after %d", id, token, highest))
		}
		highest = max(highest, token)
		delete(tokens, e.Event)
	}
	for event, token := range tokens {
		if token >= highest {
			found.add(lostResult, fmt.Sprintf("%s lacks %s of token %d, and has none above %d", id, event, token, highest))
		}
	}
}

// checkAcceptance demands that a target is scheduled, and by no write that was sent after the end of its lease.
func (s *system) checkAcceptance(found violations, target string) {
	a := load[acceptance](s, acceptanceOf(target))
	if !a.Scheduled {
		found.add(endedSchedule, target+" was never scheduled")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range a.Writes {
		if s.forbidden[id] {
			found.add(endedLease, "the write "+id+" to the acceptance of "+target)
		}
	}
}

func TestWholeSystemKeepsItsGuaranteesUnderFaults(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	deck := slices.Clone(faults)
	random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
	s := start(t, setup{replicas: 2, cluster: *onCluster})
	s.warmUp()

	// The faults come in pairs, so that each meets another one.
	for pair := range slices.Chunk(deck, 2) {
		group := harness.NewGroup(t)
		for _, f := range pair {
			step := f.steps[random.IntN(len(f.steps))]
			group.Go(func() { s.injectFault(f, step) })
		}
		group.Wait()
	}

	require.Empty(t, s.check())
	s.awaitProgress()
	assert.Empty(t, slices.DeleteFunc(s.ofServers.Quarantined(), s.isCompacted))
	assert.Empty(t, s.ofActors.Quarantined())
}

// isCompacted reports whether CouchDB has removed an old revision of a quarantined write's document. Settlement then cannot
// see that the write has arrived.
func (s *system) isCompacted(write map[string]any) bool {
	if write["kind"] != "document" {
		return false
	}
	database := *s.ofServers
	database.DB = s.Names.Database
	path := strings.TrimPrefix(fmt.Sprint(write["target"]), database.DB)
	return strings.Contains(database.Direct(http.MethodGet, path+"?revs_info=true", "", http.StatusOK).Body, `"status":"missing"`)
}

const (
	// beforeTheOutboxRule is v0.10.0, which drops a message without a confirm in an outage, and lets its mark pass.
	beforeTheOutboxRule = "223bc272"
	// withBorrowingPolicy is v0.11.0, whose policy demands the lease that an acceptance names.
	withBorrowingPolicy = "c3c2eb02"
)

// refusing returns an edit under which the messages with a routing key need a lease that nobody holds.
func refusing(routingKey string) func(string) string {
	const rules = "  rules:\n"
	rule := fmt.Sprintf("    - {exchange: documents, routing_key: %s, identity: {target_id: nobody}}\n", routingKey)
	return func(policy string) string { return strings.Replace(policy, rules, rules+rule, 1) }
}

func TestProgressChecksFailUnderRefusingPolicy(t *testing.T) {
	t.Parallel()
	borrowing := textOf(t, harness.ReleasedSource(t, withBorrowingPolicy)+"/deploy/policies/starintel-server.yaml")
	prefix := "FENCERIDER_STARINTEL_PREFIX=" + leasetest.StarIntelPrefix
	for want, o := range map[violationKind]setup{
		failedStart:   {edit: func(string) string { return borrowing }, settings: []string{prefix}},
		endedSchedule: {edit: refusing(actorQueue.RoutingKey)},
		pendingEvent:  {edit: refusing("documents.updated.host")},
	} {
		t.Run(string(want), func(t *testing.T) {
			t.Parallel()
			assert.Contains(t, start(t, o).check(), want)
		})
	}
}

func withoutOrigins(policy string) string { return strings.ReplaceAll(policy, ", origin: ordered", "") }

func withUnfencedAcceptances(policy string) string {
	return regexp.MustCompile(`("target-acceptance:\*").*`).ReplaceAllString(policy, "$1, fence: off}")
}

// withoutJobs leaves the server's deliveries alone, so that only its writes take leases.
func withoutJobs(policy string) string {
	return regexp.MustCompile(`\{queue: "documents\.\*".*`).ReplaceAllString(withoutOrigins(policy), `{queue: "documents.*", fence: off}`)
}

func TestEachCheckFailsWithoutItsProtection(t *testing.T) {
	t.Parallel()
	for want, c := range map[violationKind]struct {
		setup
		fault
	}{
		staleResult:  {setup{edit: withoutOrigins}, lateRetry},
		endedLease:   {setup{edit: withUnfencedAcceptances}, revokedAcceptance},
		missingEvent: {setup{edit: withoutOrigins, impatient: true, build: beforeTheOutboxRule}, outageBeforeEvent},
		lostResult:   {setup{edit: withoutJobs, impatient: true}, outageBeforeStore},
	} {
		t.Run(string(want), func(t *testing.T) {
			t.Parallel()
			s := start(t, c.setup)
			s.warmUp()

			// A busy machine can turn a fault into a harmless one.
			const attempts = 5
			var found violations
			for range attempts {
				s.injectFault(c.fault, c.steps[0])
				if found = s.check(); found[want] != nil {
					break
				}
			}

			assert.NotEmpty(t, found[want])
		})
	}
}
