package jobs

import (
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A worker that names its leases gets further jobs beside a lost one, and is not restarted. Two things can then go wrong, and each
// has an alert: a write forgets the name, or the lost run keeps the worker's only thread.

// leaseIDUsage says whether the writes of a worker's jobs have named their leases. It only rises, until the worker is a new one.
type leaseIDUsage uint8

const (
	noWriteYet leaseIDUsage = iota
	alwaysSendsLeaseID
	omitsLeaseID
)

// leaseIDState is what the table knows of a run that may name its lease.
type leaseIDState struct {
	// deliveredAt is the boot time at which the worker has got the job. expectsLeaseID is [job.sendsLeaseID] at that time.
	deliveredAt    time.Duration
	expectsLeaseID bool
	// sentLeaseID is set once a write has named the run's lease.
	sentLeaseID bool
	// exclusiveLease is set if no other run can have the run's lease.
	exclusiveLease bool
}

// sendsLeaseID reports whether the worker sends the lease id with its writes, according to the policy or to its writes so far.
// The writes of a Celery task prove nothing, since Celery's own messages may name no lease.
func (j *job) sendsLeaseID() bool {
	seenToSendID := j.t.leaseIDUsage == alwaysSendsLeaseID && !j.Celery
	return j.Decision.StaleAttempt == policy.SendsLeaseID || seenToSendID
}

// AttemptStateOf implements [fence.Leases].
func (t *Table) AttemptStateOf(leaseID string) fence.AttemptState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.attemptStateOf(leaseID)
}

func (t *Table) attemptStateOf(leaseID string) fence.AttemptState {
	holders := t.jobsWithLease(leaseID)
	for _, j := range holders {
		if j.state == atWorker && (j.finishing || !j.leaseEnded()) {
			return fence.HealthyAttempt
		}
	}
	if len(holders) > 0 || t.staleLeases.has(leaseID) && !t.outlivesJobs(leaseID) {
		return fence.StaleAttempt
	}
	return fence.NoAttempt
}

// outlivesJobs reports whether a lease stays when its jobs end, as one does that the worker has acquired itself.
func (t *Table) outlivesJobs(leaseID string) bool {
	_, held := t.LeaseTable.ByID(leaseID)
	return held && !t.opts.Pool.EndsOnJobTimeout(leaseID)
}

// attributeToSuccessors charges a write under the lease of a lost job to the later jobs of its target, if these were handed out
// because the worker names its leases. A write without a name gets the lost job's lease, whichever job has made it. t.mu must
// be held.
func (t *Table) attributeToSuccessors(holders []*job, w FailedWrite) {
	if len(holders) == 0 {
		return
	}
	w.Cause += "; the worker does not name its leases in every write, so this one counts as that of a lost job"
	for _, j := range holders[0].key.jobs {
		if j.state == atWorker && j.ref.LeaseID != w.LeaseID && j.expectsLeaseID {
			j.recordPermanentRefusal(alerts.NewLeasedRefusal(w.alert(), suspectsAmong(w, []*job{j})...))
		}
	}
}

// alertIfBlockingBuffer raises the alert for a lost job that the worker does not acknowledge, if a later job of its channel shows no sign
// of having started. That job may lie in the client's buffer, with its lease. t.mu must be held.
func (j *job) alertIfBlockingBuffer(now time.Duration) {
	t := j.t
	if j.ack == ackAbandoned || now < max(j.since+ackGrace, j.nextAlert) {
		return
	}
	if n := len(t.finished.all); n > 0 && t.finished.all[n-1].channel == j.Channel && time.Since(t.finished.all[n-1].at) < ackGrace {
		return // the channel has another thread
	}
	isBlocked := func(o *job) bool {
		later := o.Channel == j.Channel && o.since >= j.deliveredAt
		return later && o.sendsLeaseID() && !o.sentLeaseID && now >= o.since+ackGrace
	}
	i := slices.IndexFunc(t.byState[atWorker], isBlocked)
	if i < 0 {
		return
	}
	j.nextAlert = now + hungAlertEvery
	t.opts.OnAlert(AlertJobHung)
	t.opts.Logger.Error("a lost job still runs, and may hold up a later job in the worker's buffer; restart the worker, or let it cancel lost jobs",
		append(j.logFields("a worker that names its leases is not restarted"),
			zap.String("alert", AlertJobHung), zap.String("waiting_target_id", t.byState[atWorker][i].key.id.TargetID))...)
}

// recordWriteWithLeaseID records a write that names the job's lease. t.mu must be held.
func (j *job) recordWriteWithLeaseID() {
	if !j.sentLeaseID {
		j.unsuspectIfUnleasedWriter()
	}
	j.t.leaseIDUsage = max(j.t.leaseIDUsage, alwaysSendsLeaseID)
	j.sentLeaseID = true
}

// maxComparedKinds bounds the jobs that [Table.KindAtWorker] compares, since it runs for each write without a name.
const maxComparedKinds = 32

// KindAtWorker returns the kind of the job that has probably made a write for a target: the job of that target, or else any job
// if all have one kind. It is empty if the kind is in doubt.
func (t *Table) KindAtWorker(key leaseclient.Identity) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range t.jobsOf(key) {
		if j.state == atWorker {
			return j.Kind
		}
	}
	if f := t.finished.recent(key); f != nil {
		return f.label.Kind
	}
	if len(t.byState[atWorker])+len(t.unleased.atWorker) > maxComparedKinds {
		return ""
	}
	var kinds []string
	for _, j := range t.byState[atWorker] {
		kinds = append(kinds, j.Kind)
	}
	for _, u := range t.unleased.atWorker {
		kinds = append(kinds, u.Kind)
	}
	if kinds = slices.Compact(kinds); len(kinds) != 1 {
		return ""
	}
	return kinds[0]
}
