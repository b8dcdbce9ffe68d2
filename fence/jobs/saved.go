package jobs

import (
	"cmp"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// Saved is a job that may still run when the next process starts.
type Saved struct {
	Identity    leaseclient.Identity `json:"lock_identity"`
	Queue       string               `json:"queue"`
	LeaseID     string               `json:"lease_id"`
	Token       uint64               `json:"fencing_token"`
	PrincipalID string               `json:"owner_principal_id"`
	ExecutionID string               `json:"execution_id"`
	TraceID     string               `json:"trace_id"`
	// LastLeaseID ends the row of this sidecar's leases that began with the job's.
	LastLeaseID string `json:"last_lease_id"`
	// Repeated is set when the worker has done the job again.
	Repeated bool `json:"repeated,omitempty"`
	// Until is the boot time at which the job counts as over; zero while its channel was open.
	Until time.Duration `json:"until_boot_ns,omitempty"`
}

// restore records the jobs of the previous process as lost.
func (t *Table) restore(all []Saved) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range all {
		j := t.add(fence.JobRequest{Queue: s.Queue, Decision: policy.Decision{Identity: s.Identity}})
		j.ref = leaseclient.Ref{
			Identity: s.Identity, LockKey: s.Identity.LockKey(), LeaseID: s.LeaseID, Token: s.Token, OwnerPrincipalID: s.PrincipalID,
			ExecutionID: s.ExecutionID, TraceID: s.TraceID,
		}
		j.lose("the sidecar was restarted")
		j.abandoned, j.lastLease, j.until = true, cmp.Or(s.LastLeaseID, s.LeaseID), cmp.Or(s.Until, j.until)
		if s.Repeated {
			j.repeat = repeated
		}
	}
}

// save returns when all changes up to its call are saved. Callers that come together share one write.
func (t *Table) save() error {
	if t.opts.Save == nil {
		return nil
	}
	t.mu.Lock()
	needed := t.version
	t.mu.Unlock()
	t.saving.Lock()
	defer t.saving.Unlock()
	if t.saved >= needed {
		return nil
	}
	refusal := &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "deliver", RetryAfter: time.Second, Detail: "the job cannot be noted in the state file"}
	if t.closed {
		return refusal
	}
	all, version := t.snapshot()
	if refusal.Err = t.opts.Save(all); refusal.Err != nil {
		t.saveLog.Do(func() {
			t.opts.Logger.Error("the state file cannot be written, so no job is handed out: the next sidecar would not know of it", zap.Error(refusal.Err))
		})
		return refusal
	}
	t.saved = version
	return nil
}

// snapshot returns what is to be saved, and its version.
func (t *Table) snapshot() ([]Saved, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []Saved
	for _, j := range slices.Concat(t.in[ready : lost+1]...) {
		if j.Decision.LostJob == policy.EndsWithChannel {
			continue
		}
		s := Saved{
			Identity: j.target.id, Queue: j.Queue, LeaseID: j.ref.LeaseID, Token: j.ref.Token, PrincipalID: j.ref.OwnerPrincipalID,
			ExecutionID: j.ref.ExecutionID, TraceID: j.ref.TraceID, LastLeaseID: j.lastLease, Repeated: j.repeat == repeated,
		}
		if j.abandoned {
			s.Until = j.until
		}
		all = append(all, s)
	}
	return all, t.version
}
