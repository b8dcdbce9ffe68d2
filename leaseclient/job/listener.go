package job

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// restartWait is how long to wait for an unreachable sidecar to restart before treating the
	// leases of [LeaseContext] as lost. It equals the default lease TTL.
	restartWait = 30 * time.Second
	// maxRemembered limits both the number of lost leases that the listener remembers and the
	// number of requests queued for the sidecar.
	maxRemembered = 10_000
)

// listener processes the sidecar's events to detect which attempts have lost their leases. The
// Python and Node libraries follow the same rules.
//
// A delivery's lease isn't considered lost merely because it is missing from the set of held
// leases. The message can arrive before the lease_acquired event, and acknowledging the message
// releases the lease normally.
type listener struct {
	// ready is closed when the first connection attempt has either received the sidecar's snapshot
	// or failed.
	ready    chan struct{}
	setReady func()
	warned   atomic.Bool
	// unsent queues the requests about leases for the sidecar. They are sent ahead of the error
	// reports in the reports channel.
	unsent  chan request
	reports chan request

	mu       sync.Mutex
	attempts map[string]map[*attempt]bool
	held     map[string]leaseView
	// lost maps the ID of each lost lease to the reason why it was lost.
	lost map[string]string
	// losses lists the IDs of the lost leases, oldest first, so that the oldest can be evicted.
	losses []string
	// takesErrors is true if the sidecar's most recent snapshot said that it accepts job error
	// reports.
	takesErrors bool
	// takesInterrupts is true if that snapshot said that the sidecar accepts "interrupts" requests.
	takesInterrupts bool
	// silence is how long it has been since any data arrived from the sidecar.
	silence time.Duration
}

func newListener() *listener {
	ready := make(chan struct{})
	return &listener{
		ready:    ready,
		setReady: sync.OnceFunc(func() { close(ready) }),
		unsent:   make(chan request, maxRemembered),
		reports:  make(chan request, maxWaitingReports),
		attempts: map[string]map[*attempt]bool{},
		held:     map[string]leaseView{},
		lost:     map[string]string{},
	}
}

func (l *listener) watch(a *attempt) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.attempts[a.lease] == nil {
		l.attempts[a.lease] = map[*attempt]bool{}
	}
	l.attempts[a.lease][a] = true
	if a.kind == workerLease && l.holds(a.lease) {
		a.setToken(l.held[a.lease].Token)
	}
	if reason, lost := l.lost[a.lease]; lost {
		a.markStale(reason)
	} else if l.silenceExceedsTTL(a.lease) {
		a.markStale(reasonSilent)
	}
	l.queryLease(a)
	a.started = a.lossReason() == ""
	l.announce(a)
}

// announce tells the sidecar that the attempt's goroutines can outlive it, because the library won't
// end the process.
func (l *listener) announce(a *attempt) {
	if l.takesInterrupts && a.started && a.kind == deliveryLease {
		l.send(request{Interrupts: a.lease})
	}
}

// forget stops tracking a finished attempt. If the attempt lost its lease and was the last attempt
// running under that lease, forget tells the sidecar that the work has stopped.
func (l *listener) forget(a *attempt) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.attempts[a.lease], a)
	if len(l.attempts[a.lease]) > 0 {
		return
	}
	delete(l.attempts, a.lease)
	if a.lossReason() != "" {
		l.announce(a) // Repeat the announcement, because the sidecar may have been restarted.
		l.send(request{Ack: a.lease})
	}
}

func (l *listener) handle(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch e.Event {
	case "lease_acquired":
		l.markHeld(e.Lease)
	case "lease_released":
		delete(l.held, e.Lease.ID)
		for a := range l.attempts[e.Lease.ID] {
			a.released = true
		}
		l.cancel(e.Lease.ID, workerLease, reasonReleased)
		// Don't record the lease in l.lost, because the job's retry may adopt the same lease.
		if e.JobLost {
			l.cancel(e.Lease.ID, deliveryLease, reasonReleased)
		}
	case "lease_lost":
		l.markLost(e.Lease.ID, cmp.Or(e.Reason, reasonUnknown))
	case "refused":
		if e.Code == "lease_lost" && !l.holds(e.LeaseID) {
			l.cancel(e.LeaseID, workerLease, reasonUnknown)
		}
	case "snapshot":
		l.applySnapshot(e)
	case "heartbeat":
		l.queryAllLeases()
	}
}

func (l *listener) applySnapshot(e event) {
	l.takesErrors, l.takesInterrupts = e.TakesErrors, e.TakesInterrupts
	before := l.held
	l.held = map[string]leaseView{}
	for _, held := range e.Leases {
		l.markHeld(held)
	}
	// Don't rely on LostJobs alone, because a sidecar that restarted without its state file doesn't
	// know which leases were lost. Also check for leases that are missing from the new snapshot.
	for id := range before {
		switch {
		case slices.Contains(e.Resuming, id):
			l.cancel(id, deliveryLease, reasonGone)
		case !l.holds(id):
			l.markLost(id, reasonUnknown)
		}
	}
	for _, id := range e.LostJobs {
		l.markLost(id, reasonUnknown)
	}
	l.queryAllLeases()
	l.warned.Store(false)
	l.setReady()
}

// handleSidecarGone handles a sidecar that has been unreachable for the given time. Attempts for
// delivered messages are interrupted immediately, because RabbitMQ has requeued those messages.
// Attempts started by [LeaseContext] are interrupted only after restartWait, because a restarted
// sidecar may resume their leases.
func (l *listener) handleSidecarGone(since time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id := range l.held {
		l.cancel(id, deliveryLease, reasonGone)
		if since > restartWait {
			l.cancel(id, workerLease, reasonGone)
		}
	}
}

func (l *listener) holds(id string) bool {
	_, held := l.held[id]
	return held
}

func (l *listener) markHeld(lease leaseView) {
	l.held[lease.ID] = lease
	delete(l.lost, lease.ID)
	for a := range l.attempts[lease.ID] {
		if a.kind == workerLease {
			a.setToken(lease.Token)
		}
	}
}

func (l *listener) markLost(id, reason string) {
	delete(l.held, id)
	if _, known := l.lost[id]; !known {
		l.lost[id] = reason
		l.losses = append(l.losses, id)
	}
	if len(l.losses) > maxRemembered {
		delete(l.lost, l.losses[0])
		l.losses = l.losses[1:]
	}
	for a := range l.attempts[id] {
		a.markStale(reason)
	}
}

func (l *listener) cancel(id string, k leaseKind, reason string) {
	for a := range l.attempts[id] {
		if a.kind == k {
			a.markStale(reason)
		}
	}
}

func (l *listener) queryAllLeases() {
	for _, attempts := range l.attempts {
		for a := range attempts {
			l.queryLease(a)
		}
	}
}

// queryLease asks the sidecar for the state of an attempt's lease. It asks only if [LeaseContext]
// started the attempt and the lease isn't known to be held. If the sidecar doesn't hold the lease,
// its reply says whether the lease is lost or is being resumed after a restart.
func (l *listener) queryLease(a *attempt) {
	if a.kind == workerLease && a.lossReason() == "" && !l.holds(a.lease) {
		l.send(request{Alive: a.lease})
	}
}

// send queues a request for the sidecar without blocking. If the queue is full, the request is
// dropped.
func (l *listener) send(req request) {
	waiting := l.unsent
	if req.Failed != nil {
		waiting = l.reports
	}
	select {
	case waiting <- req:
	default:
	}
}
