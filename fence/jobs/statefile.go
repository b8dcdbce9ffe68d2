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

// restoreSavedJobs adds the jobs from the state file to the table as stale attempts. They must be
// the first jobs added, so that they get the same job numbers as in the state file.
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

// stateFile saves changed jobs to the state file, so that a restarted sidecar knows which attempts
// may still be running.
type stateFile struct {
	pool   Pool
	logger *zap.Logger
	// saving is held while the file is being written, and guards saved, saveLog and closed. saved
	// is the last version that was written successfully.
	saving  sync.Mutex
	saved   uint64
	saveLog rate.Sometimes
	closed  bool
	// mu is the table's mutex, and guards the next two fields. version is incremented on every
	// change, and unsaved holds the jobs that have changed since the last save.
	mu      *sync.Mutex
	version uint64
	unsaved map[uint64]*job
}

// save blocks until all changes made before the call have been written to the state file.
// Concurrent callers share a single write.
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
		Detail: "failed to save the job in the sidecar's state file",
	}
	if f.closed {
		return refusal
	}
	changes, version := f.takeUnsaved()
	refusal.Err = f.pool.SaveJobs(changes)
	if refusal.Err != nil {
		f.saveLog.Do(func() {
			f.logger.Error("failed to write the state file; no jobs are delivered until it is writable, "+
				"because a restarted sidecar would not know that they are running",
				zap.Error(refusal.Err))
		})
		return refusal
	}
	f.saved = version
	return nil
}

// changed marks j to be included in the next write of the state file. f.mu must be held.
func (f *stateFile) changed(j *job) {
	f.version++
	f.unsaved[j.number] = j
}

// takeUnsaved returns and clears the changes since the last save, along with their version.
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

// stateEntry returns the job's entry for the state file, or nil if the job doesn't need to be
// saved.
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
