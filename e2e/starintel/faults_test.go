package starintel

import (
	"crypto/rand"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// pendingStep is a step that a member is about to take.
type pendingStep struct {
	who  *member
	step Step
	// subject is the id of a document or of a target. write is the id of a write to an acceptance.
	subject, write string
}

// fault is something that goes wrong at one of some steps.
type fault struct {
	name  string
	steps []Step
	// cause runs while the member waits before its step. It returns nil if the moment does not suit.
	cause func(s *system, at pendingStep) *activeFault
}

// activeFault is what follows from a fault.
type activeFault struct {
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
	sprung chan *activeFault
}

var (
	ingestion = []Step{Store, Publish, Mark}
	accepting = []Step{accept, record}
	scanning  = []Step{report, complete}
)

const (
	shortWriteTimeout = 2 * time.Second
	// shortOutage is longer than an impatient sidecar waits before it refuses a write, and shorter than its lease.
	shortOutage = shortWriteTimeout + 5*time.Second
	// longOutage is longer than a lease, and than all retries of a server behind an impatient sidecar.
	longOutage = 20 * time.Second
)

var (
	lateRetry         = fault{"a result is retried behind a later one", []Step{Store}, retryLate}
	revokedAcceptance = fault{"an operator revokes the lease of an acceptance", accepting, revokeAcceptanceLease}
	outageBeforeEvent = fault{"a server cannot reach Valkey while it publishes an event", []Step{Publish}, cutOffUntil(Mark, shortOutage)}
	outageBeforeStore = fault{"a server cannot reach Valkey while it stores a result", []Step{Store}, cutOffUntil(Quarantine, longOutage)}
)

var faults = []fault{
	lateRetry, revokedAcceptance, outageBeforeEvent, outageBeforeStore,
	{"an operator revokes the lease of a document", ingestion, revokeDocumentLease},
	{"a server cannot reach Valkey while it dispatches", []Step{dispatch}, cutOffUntil(dispatch, shortOutage)},
	{"a server is killed in an ingestion", ingestion, kill},
	{"a server is killed in an acceptance", accepting, kill},
	{"an operator revokes the lease of a scan", scanning, revokeScanLease},
	{"CouchDB fails a step", slices.Concat(ingestion, accepting), func(*system, pendingStep) *activeFault { return &activeFault{fails: true} }},
	{"an actor is killed", scanning, kill},
	{"a server's sidecar stalls until its leases have expired", slices.Concat(ingestion, []Step{dispatch}), stall},
	{"a server loses its connections to RabbitMQ", ingestion, cutBroker},
	{"an actor loses its connection to RabbitMQ", scanning, cutBroker},
	{"Valkey restarts", slices.Concat(ingestion, accepting, scanning), restartValkey},
}

// injectFault causes a fault at the next such step that suits it, and returns when the fault is over.
func (s *system) injectFault(f fault, step Step) {
	t := &trap{fault: f, step: step, sprung: make(chan *activeFault, 1)}
	s.arm(t)
	for end := time.Now().Add(patience); time.Now().Before(end); {
		// A target is accepted only once, so these steps need new targets.
		if slices.Contains(accepting, step) {
			s.sendTarget("once-" + rand.Text())
		}
		select {
		case e := <-t.sprung:
			e.awaitHealed()
			return
		case <-time.After(2 * timerEvery):
		}
	}
	s.t.Fatalf("the fault has not happened at the step %s: %s", step, f.name)
}

// awaitHealed returns when the fault is healed.
func (e *activeFault) awaitHealed() {
	if e.heal == nil {
		return
	}
	select {
	case <-time.After(e.lasts):
	case <-e.until:
	}
	e.heal()
}

func (s *system) arm(t *trap) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.traps = append(s.traps, t)
}

// triggerTrap causes a fault that waits for a step, if there is one. It reports whether the step goes on.
func (s *system) triggerTrap(at pendingStep) bool {
	s.mu.Lock()
	if reached := s.awaited[at]; reached != nil {
		close(reached)
		delete(s.awaited, at)
	}
	i := slices.IndexFunc(s.traps, func(t *trap) bool { return t.step == at.step })
	// No fault aims at a server that starts, since that start would fail without a sidecar, too.
	if i < 0 || at.who.process.starting {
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
	s.t.Logf("%s %s at the step %s: %s", time.Now().Format(time.TimeOnly), at.who.name, at.step, t.name)
	t.sprung <- e
	return !e.fails
}

// retryLate fails a write when a later result of the same document is in the queue.
func retryLate(s *system, at pendingStep) *activeFault {
	if !strings.HasPrefix(at.subject, hostPrefix) {
		return nil
	}
	before := len(s.tapped(inputs))
	later := func(m tapped) bool { return m.ID == at.subject }
	for end := time.Now().Add(5 * timerEvery); time.Now().Before(end) && retry.Sleep(s.t.Context(), pollEvery); {
		if slices.ContainsFunc(s.tapped(inputs)[before:], later) {
			return &activeFault{fails: true}
		}
	}
	return nil
}

// revoke takes away the lease that a shipped policy gives to an id, if somebody holds it.
func revoke(w *harness.World, namespace, actor, id string) *activeFault {
	_, err := w.TryInvalidateLease(leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: namespace, TargetID: hashOf(id), ActorName: actor,
		WorkflowName: leaseclient.DefaultComponent, OperationClass: leaseclient.DefaultComponent,
	}, leaseclient.StateRevoked)
	if err != nil {
		return nil
	}
	return &activeFault{}
}

func revokeScanLease(s *system, at pendingStep) *activeFault {
	return revoke(s.ofActors, "starintel-target", "external", at.subject)
}

func revokeDocumentLease(s *system, at pendingStep) *activeFault {
	return revoke(s.ofServers, "sidecars-only", "server", at.subject)
}

// revokeAcceptanceLease revokes the lease of a target's document. The write that waits must not arrive.
func revokeAcceptanceLease(s *system, at pendingStep) *activeFault {
	e := revokeDocumentLease(s, at)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forbidden[at.write] = e != nil
	return e
}

// cutOffUntil keeps a member from Valkey for a time, or until it comes to a step with the same subject.
func cutOffUntil(step Step, lasts time.Duration) func(*system, pendingStep) *activeFault {
	return func(s *system, at pendingStep) *activeFault {
		at.who.cutOff(true)
		reached := make(chan struct{})
		s.mu.Lock()
		defer s.mu.Unlock()
		s.awaited[pendingStep{who: at.who, step: step, subject: at.subject}] = reached
		return &activeFault{lasts: lasts, until: reached, heal: func() { at.who.cutOff(false) }}
	}
}

func kill(_ *system, at pendingStep) *activeFault {
	at.who.sidecar.Load().Signal(syscall.SIGKILL)
	return &activeFault{}
}

func stall(_ *system, at pendingStep) *activeFault {
	sidecar := at.who.sidecar.Load()
	sidecar.Signal(syscall.SIGSTOP)
	return &activeFault{lasts: sidecarTTL + harness.ArrivalBound, heal: func() { sidecar.Signal(syscall.SIGCONT) }}
}

func cutBroker(_ *system, at pendingStep) *activeFault {
	at.who.broker.Cut()
	return &activeFault{}
}

func restartValkey(s *system, _ pendingStep) *activeFault {
	node := s.nodes[0]
	node.Kill()
	return &activeFault{lasts: time.Second, heal: node.Start}
}
