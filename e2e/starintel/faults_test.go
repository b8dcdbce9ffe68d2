package starintel

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// moment is a step that a member is about to take.
type moment struct {
	who  *member
	step Step
	// subject is the id of a document or of a target. leaseID is set for the steps of a scheduler.
	subject, leaseID string
}

// fault is something that goes wrong at one of some steps.
type fault struct {
	name  string
	steps []Step
	// cause runs while the member waits before its step. It returns nil if the moment does not suit.
	cause func(s *system, at moment) *effect
}

// effect is what follows from a fault.
type effect struct {
	// fails makes the step fail.
	fails bool
	// heal, if set, ends the fault after a time in which the member goes on, or when until is closed.
	heal  func()
	lasts time.Duration
	until <-chan struct{}
}

// trap is a fault that waits for a step.
type trap struct {
	fault
	step   Step
	sprung chan *effect
}

var (
	ingestion  = []Step{Store, Publish, Mark}
	scheduling = []Step{accept, dispatch, record}
	scanning   = []Step{report, complete}
)

const (
	// shortOutage is longer than a sidecar waits before it refuses a write, and shorter than its lease.
	shortOutage = writeTimeout + 5*time.Second
	// longOutage is longer than a lease, and than all retries of the server.
	longOutage = 20 * time.Second
)

var (
	lateRetry         = fault{"a result is retried behind a later one", []Step{Store}, retryLate}
	endBeforeAccept   = fault{"StarIntel ends a lease before the acceptance", []Step{accept}, endTargetLease}
	outageBeforeEvent = fault{"a server cannot reach Valkey while it publishes an event", []Step{Publish}, cutOffUntilMark}
	outageBeforeStore = fault{"a server cannot reach Valkey while it stores a result", []Step{Store}, cutOffValkey}
)

var faults = []fault{
	lateRetry, endBeforeAccept, outageBeforeEvent, outageBeforeStore,
	{"StarIntel ends a lease after the acceptance", scheduling[1:], endTargetLease},
	{"StarIntel ends the lease of a scan", scanning, endTargetLease},
	{"an operator revokes the lease of a document", ingestion, revokeDocumentLease},
	{"CouchDB fails a step", ingestion, func(*system, moment) *effect { return &effect{fails: true} }},
	{"a server is killed", slices.Concat(ingestion, scheduling), kill},
	{"an actor is killed", scanning, kill},
	{"a server's sidecar stalls until its leases have expired", ingestion, stall},
	{"a server loses its connections to RabbitMQ", ingestion, cutBroker},
	{"an actor loses its connection to RabbitMQ", scanning, cutBroker},
	{"Valkey restarts", slices.Concat(ingestion, scheduling, scanning), restartValkey},
}

// suffer causes a fault at the next such step that suits it, and returns when the fault is over.
func (s *system) suffer(f fault, step Step) {
	t := &trap{fault: f, step: step, sprung: make(chan *effect, 1)}
	s.arm(t)
	select {
	case e := <-t.sprung:
		s.t.Logf("%s at the step %s: %s", time.Now().Format(time.TimeOnly), step, f.name)
		if e.heal != nil {
			select {
			case <-time.After(e.lasts):
			case <-e.until:
			}
			e.heal()
		}
	case <-time.After(patience):
		s.t.Errorf("the fault has not happened at the step %s: %s", step, f.name)
	}
}

func (s *system) arm(t *trap) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.traps = append(s.traps, t)
}

// spring causes a fault that waits for a step, if there is one. It reports whether the step goes on.
func (s *system) spring(at moment) bool {
	s.mu.Lock()
	if reached := s.awaited[at]; reached != nil {
		close(reached)
		delete(s.awaited, at)
	}
	i := slices.IndexFunc(s.traps, func(t *trap) bool { return t.step == at.step })
	if i < 0 {
		s.mu.Unlock()
		return true
	}
	t := s.traps[i]
	s.traps = slices.Delete(s.traps, i, i+1)
	s.mu.Unlock()
	e := t.cause(s, at)
	if e == nil {
		s.arm(t)
		return true
	}
	t.sprung <- e
	return !e.fails
}

// retryLate fails a write when a later result of the same document is in the queue.
func retryLate(s *system, at moment) *effect {
	if strings.HasPrefix(at.subject, findingPrefix) {
		return nil
	}
	before := len(s.tapped(resultsTap))
	later := func(d amqp091.Delivery) bool {
		var r Result
		return json.Unmarshal(d.Body, &r) == nil && r.ID == at.subject && d.Headers[retriesHeader] == nil
	}
	for end := time.Now().Add(2 * targetTTL); time.Now().Before(end) && retry.Sleep(s.t.Context(), pollEvery); {
		if slices.ContainsFunc(s.tapped(resultsTap)[before:], later) {
			return &effect{fails: true}
		}
	}
	return nil
}

// endTargetLease ends the lease of a target at StarIntel. No further step of a scheduler under that lease may take effect.
func endTargetLease(s *system, at moment) *effect {
	lease, err := s.leases.Lease(s.t.Context(), identityOf(at.subject))
	if err != nil || lease == nil || at.leaseID != "" && lease.LeaseID != at.leaseID {
		return nil
	}
	if ended, _ := s.leases.End(s.t.Context(), lease); !ended {
		return nil
	}
	if i := slices.Index(scheduling, at.step); i >= 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, step := range scheduling[i:] {
			s.forbidden[Act{step, lease.LeaseID}] = true
		}
	}
	return &effect{}
}

func revokeDocumentLease(s *system, at moment) *effect {
	id := identityOf(fmt.Sprintf("%x", sha256.Sum256([]byte(at.subject))))
	id.TargetNamespace, id.ActorName = "sidecars-only", "server"
	if _, err := s.TryTake(id, leaseclient.StateRevoked); err != nil {
		return nil
	}
	return &effect{}
}

func cutOffValkey(_ *system, at moment) *effect {
	at.who.valkey.Down(true)
	return &effect{lasts: longOutage, heal: func() { at.who.valkey.Down(false) }}
}

// cutOffUntilMark ends the outage in time for the mark, if the server takes its event for published.
func cutOffUntilMark(s *system, at moment) *effect {
	e, marks := cutOffValkey(s, at), make(chan struct{})
	e.lasts, e.until, at.step = shortOutage, marks, Mark
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited[at] = marks
	return e
}

func kill(_ *system, at moment) *effect {
	at.who.sidecar.Load().Signal(syscall.SIGKILL)
	return &effect{}
}

func stall(_ *system, at moment) *effect {
	sidecar := at.who.sidecar.Load()
	sidecar.Signal(syscall.SIGSTOP)
	return &effect{lasts: sidecarTTL + harness.ArrivalBound, heal: func() { sidecar.Signal(syscall.SIGCONT) }}
}

func cutBroker(_ *system, at moment) *effect {
	at.who.broker.Cut()
	return &effect{}
}

func restartValkey(s *system, _ moment) *effect {
	s.store.Kill()
	return &effect{lasts: time.Second, heal: s.store.Start}
}
