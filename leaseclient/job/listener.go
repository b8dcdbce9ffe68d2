package job

import (
	"context"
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

// kind says whether a lease has come with a message.
type kind int

const (
	delivered kind = iota
	own
)

// run is work under a lease.
type run struct {
	lease  string
	kind   kind
	cancel context.CancelCauseFunc
	lost   bool
}

func (r *run) lose() {
	r.lost = true
	r.cancel(ErrLeaseLost)
}

// listener decides from the sidecar's events which runs are lost. The libraries for Python and Node follow the same rules.
//
// A message's lease is not lost just because it is not held: the message can overtake its event, and an acknowledgement
// releases the lease.
type listener struct {
	// ready is closed after the first attempt to connect.
	ready    chan struct{}
	setReady func()
	warned   atomic.Bool
	unsent   chan line

	mu         sync.Mutex
	runs       map[string]map[*run]bool
	held, lost map[string]bool
	// losses has the keys of lost, the oldest first.
	losses []string
}

func newListener() *listener {
	ready := make(chan struct{})
	return &listener{
		ready: ready, setReady: sync.OnceFunc(func() { close(ready) }), unsent: make(chan line, maxRemembered),
		runs: map[string]map[*run]bool{}, held: map[string]bool{}, lost: map[string]bool{},
	}
}

func (l *listener) watch(r *run) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.runs[r.lease] == nil {
		l.runs[r.lease] = map[*run]bool{}
	}
	l.runs[r.lease][r] = true
	if l.lost[r.lease] {
		r.lose()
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
	if r.lost {
		l.send(line{Ack: r.lease})
	}
}

func (l *listener) handle(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch e.Event {
	case "lease_acquired":
		l.hold(e.Lease.ID)
	case "lease_released":
		delete(l.held, e.Lease.ID)
		l.cancel(e.Lease.ID, own)
		if e.JobLost { // not remembered: the next run can adopt the same lease
			l.cancel(e.Lease.ID, delivered)
		}
	case "lease_lost":
		l.lose(e.Lease.ID)
	case "refused":
		if e.Code == "lease_lost" && !l.held[e.LeaseID] {
			l.cancel(e.LeaseID, own)
		}
	case "snapshot":
		l.takeSnapshot(e)
	case "heartbeat":
		l.askAboutAll()
	}
}

func (l *listener) takeSnapshot(e event) {
	before := l.held
	l.held = map[string]bool{}
	for _, held := range e.Leases {
		l.hold(held.ID)
	}
	// A sidecar that has restarted without its state file does not know what was lost.
	for id := range before {
		switch {
		case slices.Contains(e.Resuming, id):
			l.cancel(id, delivered)
		case !l.held[id]:
			l.lose(id)
		}
	}
	for _, id := range e.LostJobs {
		l.lose(id)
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
		l.cancel(id, delivered)
		if since > restartWait {
			l.cancel(id, own)
		}
	}
}

func (l *listener) hold(id string) {
	l.held[id] = true
	delete(l.lost, id)
}

func (l *listener) lose(id string) {
	delete(l.held, id)
	if !l.lost[id] {
		l.lost[id] = true
		l.losses = append(l.losses, id)
	}
	if len(l.losses) > maxRemembered {
		delete(l.lost, l.losses[0])
		l.losses = l.losses[1:]
	}
	for r := range l.runs[id] {
		r.lose()
	}
}

func (l *listener) cancel(id string, k kind) {
	for r := range l.runs[id] {
		if r.kind == k {
			r.lose()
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
	if r.kind == own && !r.lost && !l.held[r.lease] {
		l.send(line{Alive: r.lease})
	}
}

// send never waits.
func (l *listener) send(said line) {
	select {
	case l.unsent <- said:
	default:
	}
}
