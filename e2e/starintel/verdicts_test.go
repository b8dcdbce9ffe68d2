package starintel

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// verdict is a kind of violation. The package documentation explains each.
type verdict string

const (
	staleResult  verdict = "stale result"
	endedLease   verdict = "ended lease"
	missingEvent verdict = "missing event"
	lostResult   verdict = "lost result"
)

// violations has the findings of each verdict.
type violations map[verdict][]string

func (v violations) add(kind verdict, finding string) { v[kind] = append(v[kind], finding) }

// judge lets the system come to rest, and compares CouchDB with the queues.
func (s *system) judge() violations {
	s.rest()
	found := violations{}
	announced := map[string]bool{}
	for _, d := range s.tapped(eventsTap) {
		var event Result
		require.NoError(s.t, json.Unmarshal(d.Body, &event))
		announced[event.Event] = true
	}
	for id, tokens := range s.published() {
		doc := load[Document](s, id)
		s.judgeResults(found, id, doc.Outbox, tokens)
		for _, e := range doc.Outbox {
			if e.Published && !announced[e.Event] {
				found.add(missingEvent, e.Event+" of "+doc.ID)
			}
		}
	}
	s.judgeLeases(found)
	s.t.Logf("%d results, %d events, %d dispatches", len(s.tapped(resultsTap)), len(announced), len(s.tapped(dispatchesTap)))
	return found
}

// published returns the tokens in the stamps of the actors' results, by document and event.
func (s *system) published() map[string]map[string]int64 {
	tokens := map[string]map[string]int64{}
	for _, d := range s.tapped(resultsTap) {
		if d.Headers[retriesHeader] != nil {
			continue
		}
		var r Result
		require.NoError(s.t, json.Unmarshal(d.Body, &r))
		require.Positive(s.t, harness.Token(d), "a result has no stamp")
		if tokens[r.ID] == nil {
			tokens[r.ID] = map[string]int64{}
		}
		tokens[r.ID][r.Event] = harness.Token(d)
	}
	return tokens
}

// judgeResults compares the results that a document has stored with those that the actors have published.
func (s *system) judgeResults(found violations, id string, stored []Entry, tokens map[string]int64) {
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

// judgeLeases looks for acceptances, dispatches and states that were sent after the end of their lease.
func (s *system) judgeLeases(found violations) {
	var acts []Act
	for _, id := range targets {
		acts = append(acts, load[Acceptance](s, acceptanceOf(id)).Writes...)
	}
	for _, d := range s.tapped(dispatchesTap) {
		var t target
		require.NoError(s.t, json.Unmarshal(d.Body, &t))
		acts = append(acts, Act{dispatch, t.Extensions.LeaseID})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, act := range acts {
		if s.forbidden[act] {
			found.add(endedLease, fmt.Sprintf("the step %s under %s", act.Step, act.LeaseID))
		}
	}
}

func TestWholeSystemKeepsItsPromisesUnderFaults(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	deck := slices.Clone(faults)
	random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
	s := start(t, setup{replicas: 2, serverBuild: "guarded"})

	// The faults come in pairs, so that each meets another one.
	for pair := range slices.Chunk(deck, 2) {
		group := harness.NewGroup(t)
		for _, f := range pair {
			step := f.steps[random.IntN(len(f.steps))]
			group.Go(func() { s.suffer(f, step) })
		}
		group.Wait()
	}
	s.awaitProgress()

	assert.Empty(t, s.judge())
	assert.Empty(t, s.Quarantined())
}

// beforeTheOutboxRule is v0.10.0, which drops a message without a confirm in an outage, and lets its mark pass.
const beforeTheOutboxRule = "223bc272"

func withoutOrigins(policy string) string { return strings.ReplaceAll(policy, ", origin: ordered", "") }

// withoutBorrowing gives acceptances and dispatches leases of the server's own.
func withoutBorrowing(policy string) string {
	policy = regexp.MustCompile(`(?m)^ +adopt: .*\n`).ReplaceAllString(policy, "")
	return strings.ReplaceAll(policy, "target_namespace: starintel-target, ", "")
}

// withoutJobs leaves the server's deliveries alone, so that only its writes take leases.
func withoutJobs(policy string) string {
	return regexp.MustCompile(`\{queue: "documents\.\*".*`).ReplaceAllString(withoutOrigins(policy), `{queue: "documents.*", fence: off}`)
}

func TestEachVerdictFailsWithoutItsProtection(t *testing.T) {
	t.Parallel()
	for want, c := range map[verdict]struct {
		setup
		fault
	}{
		staleResult:  {setup{1, "guarded", withoutOrigins}, lateRetry},
		endedLease:   {setup{1, "guarded", withoutBorrowing}, endBeforeAccept},
		missingEvent: {setup{1, beforeTheOutboxRule, func(policy string) string { return withoutOrigins(withoutBorrowing(policy)) }}, outageBeforeEvent},
		lostResult:   {setup{1, "guarded", withoutJobs}, outageBeforeStore},
	} {
		t.Run(string(want), func(t *testing.T) {
			t.Parallel()
			s := start(t, c.setup)

			// A busy machine can turn a fault into a harmless one.
			const attempts = 5
			var found violations
			for range attempts {
				s.resting.Store(false)
				s.suffer(c.fault, c.steps[0])
				if found = s.judge(); found[want] != nil {
					break
				}
			}

			assert.NotEmpty(t, found[want])
		})
	}
}
