package job

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// restartWait is how long an own lease outlives its sidecar: the default TTL.
	restartWait = 30 * time.Second
	// maxRemembered bounds the lost leases, and the unsent lines.
	maxRemembered = 10_000
)

// listener decides from the sidecar's events which runs are lost. The libraries for Python and Node follow the same rules.
//
// A message's lease is not lost just because it is not held: the message can overtake its event, and an acknowledgement
// releases the lease.
type listener struct {
	// ready is closed after the first attempt to connect.
	ready    chan struct{}
	setReady func()
	warned   atomic.Bool
	// unsent has the lines about leases. They go out before reports.
	unsent  chan request
	reports chan request

	mu       sync.Mutex
	attempts map[string]map[*attempt]bool
	held     map[string]leaseView
	// lost has the reason of each lost lease.
	lost map[string]string
	// losses has the keys of lost, the oldest first.
	losses []string
	// takesErrors is set if the latest sidecar knows the line for a failure.
	takesErrors bool
	// silence is how long the connection has brought nothing.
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
}

// forget ends a run. The last run of a lost lease tells the sidecar that the work has stopped.
func (l *listener) forget(a *attempt) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.attempts[a.lease], a)
	if len(l.attempts[a.lease]) > 0 {
		return
	}
	delete(l.attempts, a.lease)
	if a.lossReason() != "" {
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
		if e.JobLost { // not remembered: the next run can adopt the same lease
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
	l.takesErrors = e.TakesErrors
	before := l.held
	l.held = map[string]leaseView{}
	for _, held := range e.Leases {
		l.markHeld(held)
	}
	// A sidecar that has restarted without its state file does not know what was lost.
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

// handleSidecarGone cancels the jobs of messages, which have gone back to their queues. The next sidecar may resume an own lease.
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

// queryLease asks about an own lease that is not held. The sidecar's refusal says whether it has ended, or is being resumed.
func (l *listener) queryLease(a *attempt) {
	if a.kind == workerLease && a.lossReason() == "" && !l.holds(a.lease) {
		l.send(request{Alive: a.lease})
	}
}

// send never waits.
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
