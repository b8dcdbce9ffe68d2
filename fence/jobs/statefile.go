package jobs

import (
	"cmp"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
)

// restoreSavedJobs records the jobs from the state file as lost. They are the first jobs of the table, so they keep their numbers.
func (t *Table) restoreSavedJobs(all []state.Job) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range all {
		j := t.add(Request{
			Queue:    s.Queue,
			Digest:   s.Digest,
			Decision: policy.Decision{Identity: s.Identity},
		})
		j.ref = leaseclient.Ref{
			Identity: s.Identity, LockKey: s.Identity.LockKey(), LeaseID: s.LeaseID, Token: s.Token, OwnerPrincipalID: s.PrincipalID,
			ExecutionID: s.ExecutionID, TraceID: s.TraceID,
		}
		j.markStale("the sidecar was restarted")
		j.ack, j.history.lastLease, j.until = ackAbandoned, cmp.Or(s.LastLeaseID, s.LeaseID), cmp.Or(s.Until, j.until)
		if s.Repeated {
			j.localRetry = retried
		}
	}
}

// stateFile writes the jobs that have changed into the state file.
type stateFile struct {
	pool   Pool
	logger *zap.Logger
	// saving is held while the file is written, and guards the next three fields. saved is the version that was written last.
	saving  sync.Mutex
	saved   uint64
	saveLog rate.Sometimes
	closed  bool
	// mu is the table's lock. version counts the changes, and unsaved has the jobs that have changed since the last save.
	mu      *sync.Mutex
	version uint64
	unsaved map[uint64]*job
}

// save returns when all changes made before the call are in the state file. Concurrent callers share one write.
func (f *stateFile) save() error {
	f.mu.Lock()
	needed := f.version
	f.mu.Unlock()
	f.saving.Lock()
	defer f.saving.Unlock()
	if f.saved >= needed {
		return nil
	}
	refusal := &leaseclient.Error{
		Code: leaseclient.CodeUnavailable, Op: "deliver", RetryAfter: time.Second,
		Detail: "the job cannot be saved in the state file",
	}
	if f.closed {
		return refusal
	}
	changes, version := f.takeUnsaved()
	refusal.Err = f.pool.SaveJobs(changes)
	if refusal.Err != nil {
		f.saveLog.Do(func() {
			f.logger.Error("the state file cannot be written, so no job is handed out: the next sidecar would not know of it",
				zap.Error(refusal.Err))
		})
		return refusal
	}
	f.saved = version
	return nil
}

// changed marks a job for the next write of the state file. f.mu must be held.
func (f *stateFile) changed(j *job) {
	f.version++
	f.unsaved[j.number] = j
}

// takeUnsaved returns the changes since the last save, and their version.
func (f *stateFile) takeUnsaved() (map[uint64]*state.Job, uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changes := make(map[uint64]*state.Job, len(f.unsaved))
	for number, j := range f.unsaved {
		changes[number] = j.stateEntry()
	}
	f.unsaved = map[uint64]*job{}
	return changes, f.version
}

// stateEntry returns the job's entry for the state file, or nil if it needs none.
func (j *job) stateEntry() *state.Job {
	if !j.state.leased() || j.Decision.StaleAttempt == policy.EndsWithChannel {
		return nil
	}
	s := &state.Job{
		Identity: j.key.id, Queue: j.Queue, LeaseID: j.ref.LeaseID, Token: j.ref.Token, PrincipalID: j.ref.OwnerPrincipalID,
		ExecutionID: j.ref.ExecutionID, TraceID: j.ref.TraceID, LastLeaseID: j.history.lastLease, Repeated: j.localRetry == retried,
		Digest: j.Digest,
	}
	if j.ack == ackAbandoned {
		s.Until = j.until
	}
	return s
}
