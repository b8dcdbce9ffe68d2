package jobs

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// A client library that can't end an attempt's process can only interrupt the attempt. A thread that
// the attempt was waiting for then keeps running, and its writes look like those of the key's next
// job unless they carry a lease ID. If the worker has made a write without a lease ID, it therefore
// receives no later job for that key until the job timeout has passed since the loss. Those jobs are
// requeued for other replicas. The wait is over sooner if the worker is restarted or exits, or if the
// waiting jobs stall their queue.
//
// The library announces an interruptible attempt when it starts, because the worker's requeue can
// overtake anything that the library sends after the loss.
//
// Most interrupted attempts leave nothing running, so a leftover does less than a stale attempt:
//
//   - It doesn't delay the job's own retry, which the thread can therefore write under.
//   - It blocks no other key, even under "lease: in_hand", and causes no restart and no alert.
//   - No write is assigned to its lease. Under "acquire: on_write", the thread gets a new lease.
//   - It isn't saved in the state file.

// DetailLeftover is the prefix of [Status.Detail] for an interrupted attempt that holds back the
// later jobs of its key.
const DetailLeftover = "was interrupted, but may have left a thread running that writes without a lease ID"

// leftover stands for the work that the interrupted attempts of one key may have left running. It is
// guarded by the table's mutex.
type leftover struct {
	// latest describes the key's most recently interrupted attempt.
	latest  Status
	process Process
	// since is when that attempt lost its lease, and until is when the key is unblocked. Both are on
	// the boot clock.
	since, until time.Duration
	// unretried holds the digests of the interrupted jobs whose retries this worker hasn't finished.
	unretried map[string]bool
	history   leaseHistory
}

// RecordInterruptible records that the worker has started an attempt under the given lease, and can
// interrupt that attempt but not end its process. may reports which leases the worker is allowed to
// use; nil allows all.
func (t *Table) RecordInterruptible(leaseID string, may func(leaseclient.Identity) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, j := range t.byLease[leaseID] {
		// Holding back later jobs is pointless if the lease stays valid anyway.
		if (may == nil || may(j.key.id)) && !t.outlivesJobs(leaseID) {
			j.interruptible = true
		}
	}
}

// recordLeftover is called when the worker says that j's attempt is over, by a report or by
// answering the delivery. If the attempt may have been interrupted, it records a leftover for j's
// key. t.mu must be held.
func (j *job) recordLeftover() {
	t := j.t
	processEnds := j.stopDeadline.within > 0
	policyDecides := j.Decision.StaleAttempt == policy.SendsLeaseID || j.Decision.StaleAttempt == policy.EndsWithChannel
	if !j.interruptible || j.state != stale && !j.stopped || processEnds || policyDecides {
		return
	}
	l := t.leftovers[j.key.id]
	if l == nil {
		l = &leftover{unretried: map[string]bool{}}
		t.leftovers[j.key.id] = l
	}
	since, until := j.since, j.until
	if j.state != stale {
		// The library has noticed the loss before the sidecar.
		since, until = t.now(), t.now()+j.limit.Timeout()
	}
	l.since, l.until = since, max(l.until, until)
	l.process, l.history, l.unretried[j.Digest] = j.process, j.history, true
	l.latest = Status{
		State: Lost, Reason: ReasonStaleLeftover, Identity: j.key.id, Queue: j.Queue, Kind: j.Kind,
		LeaseID: j.ref.LeaseID, MessageID: j.MessageID, Title: j.Decision.Title,
	}
}

// leftoversMayWrite reports whether the table's leftovers hold back jobs. That can become true after
// the interruption, for example when the worker's first job is retried. t.mu must be held.
func (t *Table) leftoversMayWrite() bool {
	return len(t.leftovers) > 0 && t.leaseIDUsage == omitsLeaseID
}

// blockingLeftover returns the leftover that holds j back, or nil. t.mu must be held.
func (j *job) blockingLeftover() *leftover {
	if !j.t.leftoversMayWrite() {
		return nil
	}
	l := j.t.leftovers[j.key.id]
	// A job from a stream has no digest, and is never flagged as redelivered.
	if l == nil || l.unretried[j.Digest] && (j.ranBefore() || j.Digest == "") {
		return nil
	}
	return l
}

// recordLeftoverRetried is called when j finishes for good. If j is the retry of an interrupted
// attempt, an identical message counts as a later job from now on. t.mu must be held.
func (j *job) recordLeftoverRetried() {
	if l := j.t.leftovers[j.key.id]; l != nil {
		delete(l.unretried, j.Digest)
	}
}

// RecordQueueStalled records that the waiting jobs of a key keep the sidecar from fetching jobs for
// other keys. If only a leftover holds them back, and no other replica is running them, the leftover
// ends early, because it may cost no more than its own key.
func (t *Table) RecordQueueStalled(id leaseclient.Identity) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l, all := t.leftovers[id], t.jobsOf(id)
	isHeldBack := func(j *job) bool { return j.waitReason == whyStaleAttempt && j.blockingLeftover() != nil }
	hasStarted := func(j *job) bool { return j.state >= ready }
	if l == nil || t.now() < l.history.servedUntil || !slices.ContainsFunc(all, isHeldBack) || slices.ContainsFunc(all, hasStarted) {
		return
	}
	t.opts.Logger.Warn("no longer holding back a key after an interrupted attempt, because its jobs may have stalled their queue; "+
		"a thread of that attempt could still overwrite their results, so send the lease ID with every write",
		zap.String("target_id", id.TargetID), zap.String("queue", l.latest.Queue))
	t.endLeftovers(func(o *leftover) bool { return o == l })
}

// endLeftovers forgets the leftovers for which ended returns true, and wakes the jobs that they held
// back. t.mu must be held.
func (t *Table) endLeftovers(ended func(*leftover) bool) {
	before := len(t.leftovers)
	maps.DeleteFunc(t.leftovers, func(_ leaseclient.Identity, l *leftover) bool { return ended(l) })
	if len(t.leftovers) < before {
		t.wake(nil, true)
	}
}

// leftoverStatus returns the status of each leftover that holds back jobs, oldest first. t.mu must
// be held.
func (t *Table) leftoverStatus(now time.Duration) (out []Status) {
	if !t.leftoversMayWrite() {
		return nil
	}
	oldestFirst := func(a, b *leftover) int {
		return cmp.Or(cmp.Compare(a.since, b.since), cmp.Compare(a.latest.LeaseID, b.latest.LeaseID))
	}
	for _, l := range slices.SortedFunc(maps.Values(t.leftovers), oldestFirst) {
		s, left := l.latest, max(time.Second, l.until-now)
		s.AgeMS, s.RemainingMS = (now - l.since).Milliseconds(), left.Milliseconds()
		s.Detail = fmt.Sprintf("%s; this worker receives no later jobs for the key for another %s", DetailLeftover, left.Round(time.Second))
		out = append(out, s)
	}
	return out
}
