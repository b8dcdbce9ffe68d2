package sim

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// checker has what the servers hold, and checks each event as it happens.
type checker struct {
	start time.Time

	mu         sync.Mutex
	couch      couchtest.Server
	history    []string
	violations []string
	runs       []*attempt
	// begun has for each lock the highest token with which a job has begun, and written that of a write.
	begun, written map[string]uint64
	// leases has the id of the lease that has written, by lock and token.
	leases map[string]string
	// open has the accepted messages that have not arrived, and arrived has all writes that have.
	open    map[string]leaseclient.StoreTime
	arrived map[string]bool
	// fastCalls counts the calls that have taken the fast path of their script.
	fastCalls int
	// completed has the targets with a complete job after the last fault.
	completed map[string]bool
	// settlements counts the commits that a settler has ended.
	settlements int
	forgotten   []period
	recoveries  int
}

func newChecker() *checker {
	j := &checker{
		start: time.Now(), begun: map[string]uint64{}, written: map[string]uint64{}, leases: map[string]string{},
		open: map[string]leaseclient.StoreTime{}, arrived: map[string]bool{}, completed: map[string]bool{},
	}
	j.couch = couchtest.Server{Docs: map[string]*couchtest.Document{}, Rule: couchtest.Anybody, OnStored: func(_ string, n, _, _ *couchtest.Node) {
		j.onArrival(*n.Stamp, strings.Trim(string(n.Body["run"]), `"`))
	}}
	return j
}

// record adds a line to the history. The lock is held.
func (j *checker) record(format string, args ...any) {
	j.history = append(j.history, fmt.Sprintf("%7.3f s  ", time.Since(j.start).Seconds())+fmt.Sprintf(format, args...))
}

// check records a violation. The lock is held.
func (j *checker) check(holds bool, format string, args ...any) {
	if !holds {
		j.record("VIOLATED: "+format, args...)
		j.violations = append(j.violations, j.history[len(j.history)-1])
	}
}

func (j *checker) logf(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.record(format, args...)
}

func (j *checker) require(holds bool, format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.check(holds, format, args...)
}

// onAttemptStart gives a run its id.
func (j *checker) onAttemptStart(r *attempt) {
	j.mu.Lock()
	defer j.mu.Unlock()
	r.id = fmt.Sprintf("run %d (%s, %s)", len(j.runs), r.worker.name, r.decision.Identity.TargetID)
	j.runs = append(j.runs, r)
	lock := r.decision.Identity.LockKey()
	// The answer with a grant can arrive after the store has forgotten the grant.
	if r.forgotten = j.overlapsDataLoss(now().Add(-ttl), now()); !r.forgotten {
		j.begun[lock] = max(j.begun[lock], r.token)
	}
	j.record("%s begins with token %d", r.id, r.token)
}

func (j *checker) onAttemptEnd(r *attempt, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.record("%s ends: %s", r.id, strings.ReplaceAll(fmt.Sprint(err), "\n", "; "))
	calm := r.began.Sub(j.start) - faultTime
	if err == nil && calm > 0 && time.Since(j.start) <= faultTime+recoveryTime {
		j.completed[r.decision.Identity.TargetID] = true
	}
	j.check(err == nil || calm < recoveryTime, "%s fails without a fault", r.id)
}

func (j *checker) accepted(s fence.Stamp) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.record("%s is accepted with token %d", s.CommitID, s.Token)
	if !j.arrived[s.CommitID] {
		j.open[s.CommitID] = s.AcceptedAt
	}
}

// deliver is the arrival of a message.
func (j *checker) deliver(s fence.Stamp, attemptID string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.onArrival(s, attemptID)
}

// onArrival checks a message or a revision. The lock is held.
func (j *checker) onArrival(s fence.Stamp, attemptID string) {
	j.record("%s of %s arrives with token %d", s.CommitID, attemptID, s.Token)
	grant, again := fmt.Sprint(s.LockKey, " ", s.Token), j.arrived[s.CommitID]
	j.check(cmp.Or(j.leases[grant], s.LeaseID) == s.LeaseID, "two leases write with token %d", s.Token)
	j.leases[grant], j.arrived[s.CommitID] = s.LeaseID, true
	_, open := j.open[s.CommitID]
	delete(j.open, s.CommitID)
	forgotten, highest := j.overlapsDataLoss(s.AcceptedAt, s.AcceptedAt), j.written[s.LockKey]
	switch {
	case (again || !open && !forgotten) && j.overlapsDataLoss(s.AcceptedAt, now()):
		return // the store may have forgotten the ending or the withdrawal, so a settler sends the write
	case forgotten && now() > s.NotAfter:
		return // nobody knows of the write, and its server has held it for longer than the arrival bound
	case !forgotten: // after a restart only writes wait for the arrival bound, and jobs do not
		highest = max(highest, j.begun[s.LockKey])
	}
	j.check(s.Token >= highest, "%s arrives after token %d has begun", s.CommitID, highest)
	j.written[s.LockKey] = max(j.written[s.LockKey], s.Token)
	r := j.runs[slices.IndexFunc(j.runs, func(r *attempt) bool { return r.id == attemptID })]
	r.wrote = true
	for _, o := range j.runs {
		between := o.decision.Identity == r.decision.Identity && o.worker != r.worker && r.token <= o.token && o.token <= s.Token
		j.check(!between || o.forgotten && !o.wrote, "%s writes behind %s", r.id, o.id)
	}
}

// onWriteAcknowledged checks an answer 201.
func (j *checker) onWriteAcknowledged(r *attempt, by *sidecar, id, rev string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	d := j.couch.Docs[id]
	j.check(d != nil && d.Nodes[rev] != nil && string(d.Nodes[rev].Body["run"]) == `"`+r.id+`"`, "%s is told of revision %s of %s, which it has not written", r.id, rev, id)
	if d != nil && d.Nodes[rev] != nil && r.gaveUpAt == by {
		j.check(d.Nodes[rev].Stamp.LeaseID != r.gaveUpLease, "the mark of %s outlives its message", r.id)
	}
}

func (j *checker) settled(by string, e leaseclient.Entry, o leaseclient.Outcome) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.settlements++
	j.record("%s settles %s: %s", by, e.ID, o)
	if j.arrived[e.ID] && j.overlapsDataLoss(e.AcceptedAt, now()) {
		return // the store may have forgotten the true outcome
	}
	j.check(o != leaseclient.OutcomeQuarantined && j.arrived[e.ID] == (o == leaseclient.OutcomeConfirmed), "%s ends as %s; has arrived: %v", e.ID, o, j.arrived[e.ID])
}
