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
	unsent  chan line
	reports chan line

	mu   sync.Mutex
	runs map[string]map[*run]bool
	held map[string]leaseView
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
		unsent:   make(chan line, maxRemembered),
		reports:  make(chan line, maxWaitingReports),
		runs:     map[string]map[*run]bool{},
		held:     map[string]leaseView{},
		lost:     map[string]string{},
	}
}

func (l *listener) watch(r *run) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.runs[r.lease] == nil {
		l.runs[r.lease] = map[*run]bool{}
	}
	l.runs[r.lease][r] = true
	if r.kind == own && l.holds(r.lease) {
		r.setToken(l.held[r.lease].Token)
	}
	if reason, lost := l.lost[r.lease]; lost {
		r.lose(reason)
	} else if l.outlasted(r.lease) {
		r.lose(reasonSilent)
	}
	l.askAbout(r)
}

// forget ends a run. The last run of a lost lease tells the sidecar that the work has stopped.
func (l *listener) forget(r *run) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.runs[r.lease], r)
	if len(l.runs[r.lease]) > 0 {
		return
	}
	delete(l.runs, r.lease)
	if r.whyLost() != "" {
		l.send(line{Ack: r.lease})
	}
}

func (l *listener) handle(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch e.Event {
	case "lease_acquired":
		l.hold(e.Lease)
	case "lease_released":
		delete(l.held, e.Lease.ID)
		for r := range l.runs[e.Lease.ID] {
			r.released = true
		}
		l.cancel(e.Lease.ID, own, reasonReleased)
		if e.JobLost { // not remembered: the next run can adopt the same lease
			l.cancel(e.Lease.ID, delivered, reasonReleased)
		}
	case "lease_lost":
		l.lose(e.Lease.ID, cmp.Or(e.Reason, reasonUnknown))
	case "refused":
		if e.Code == "lease_lost" && !l.holds(e.LeaseID) {
			l.cancel(e.LeaseID, own, reasonUnknown)
		}
	case "snapshot":
		l.takeSnapshot(e)
	case "heartbeat":
		l.askAboutAll()
	}
}

func (l *listener) takeSnapshot(e event) {
	l.takesErrors = e.TakesErrors
	before := l.held
	l.held = map[string]leaseView{}
	for _, held := range e.Leases {
		l.hold(held)
	}
	// A sidecar that has restarted without its state file does not know what was lost.
	for id := range before {
		switch {
		case slices.Contains(e.Resuming, id):
			l.cancel(id, delivered, reasonGone)
		case !l.holds(id):
			l.lose(id, reasonUnknown)
		}
	}
	for _, id := range e.LostJobs {
		l.lose(id, reasonUnknown)
	}
	l.askAboutAll()
	l.warned.Store(false)
	l.setReady()
}

// sidecarGone cancels the jobs of messages, which have gone back to their queues. The next sidecar may resume an own lease.
func (l *listener) sidecarGone(since time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id := range l.held {
		l.cancel(id, delivered, reasonGone)
		if since > restartWait {
			l.cancel(id, own, reasonGone)
		}
	}
}

func (l *listener) holds(id string) bool {
	_, held := l.held[id]
	return held
}

func (l *listener) hold(lease leaseView) {
	l.held[lease.ID] = lease
	delete(l.lost, lease.ID)
	for r := range l.runs[lease.ID] {
		if r.kind == own {
			r.setToken(lease.Token)
		}
	}
}

func (l *listener) lose(id, reason string) {
	delete(l.held, id)
	if _, known := l.lost[id]; !known {
		l.lost[id] = reason
		l.losses = append(l.losses, id)
	}
	if len(l.losses) > maxRemembered {
		delete(l.lost, l.losses[0])
		l.losses = l.losses[1:]
	}
	for r := range l.runs[id] {
		r.lose(reason)
	}
}

func (l *listener) cancel(id string, k kind, reason string) {
	for r := range l.runs[id] {
		if r.kind == k {
			r.lose(reason)
		}
	}
}

func (l *listener) askAboutAll() {
	for _, runs := range l.runs {
		for r := range runs {
			l.askAbout(r)
		}
	}
}

// askAbout asks about an own lease that is not held. The sidecar's refusal says whether it has ended, or is being resumed.
func (l *listener) askAbout(r *run) {
	if r.kind == own && r.whyLost() == "" && !l.holds(r.lease) {
		l.send(line{Alive: r.lease})
	}
}

// send never waits.
func (l *listener) send(said line) {
	waiting := l.unsent
	if said.Failed != nil {
		waiting = l.reports
	}
	select {
	case waiting <- said:
	default:
	}
}
