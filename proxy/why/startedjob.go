package why

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

// StartedJob is a job that is running, or that has run before and may be retried. An operator can
// cancel only such jobs.
type StartedJob struct {
	// Digest is a checksum that identifies the job's message. Identical messages have the same
	// digest.
	Digest string     `json:"digest"`
	Queue  string     `json:"queue"`
	Job    roster.Job `json:"job,omitzero"`
	// VHost is the virtual host of the queue. It is empty if the job's sidecar does not report it.
	VHost string `json:"vhost,omitempty"`
	// LeaseID and Token identify the job's lease. They are set only while the job is running.
	LeaseID string `json:"lease_id,omitempty"`
	Token   uint64 `json:"fencing_token,omitempty"`
	// Repeats is set if the job has had an earlier attempt.
	Repeats bool `json:"repeats,omitempty"`
	// MayHaveEnded is set if the job is known only from the failure journal, and the lock has been
	// leased again since the job failed. The job may have finished under that later lease.
	MayHaveEnded bool `json:"may_have_ended,omitempty"`
}

// String describes the job for use in a message.
func (b StartedJob) String() string { return "the job from " + label(b.Queue, b.Job) }

// CancelCommand returns the shell command that cancels the job. The key isn't quoted, because keys
// can't contain characters that are special to the shell.
func (b StartedJob) CancelCommand(lock leaseclient.Identity) string {
	command := fmt.Sprintf("fencerider cancel %s --job %s", lock.TargetID, b.Digest)
	if b.Token != 0 {
		command += fmt.Sprintf(" --token %d", b.Token)
	}
	return command + " --reason stuck"
}

// addStartedJob adds the job in a report item to l.Begun, if the job has started at least once.
func (l *Lock) addStartedJob(item roster.Item) {
	b := StartedJob{Digest: item.Digest, Queue: item.Queue, VHost: item.VHost, Job: item.Job, Repeats: item.Repeats}
	switch h := l.Holder; {
	case b.Digest == "":
	case item.Kind == roster.Waiting:
		l.Begun = append(l.Begun, b)
	case item.Kind == roster.AtWorker && h != nil && h.Token == item.Token:
		b.LeaseID = item.LeaseID
		b.Token = item.Token
		l.Begun = slices.Insert(l.Begun, 0, b)
	}
}

// addUnreportedJobs adds to l.Begun the started jobs that may be missing from the sidecars' lists
// of current jobs: a failing job whose attempts are too short to be reported, and jobs that have
// been requeued to RabbitMQ.
func (l *Lock) addUnreportedJobs() {
	if f := l.Failing; f != nil && (l.Holder == nil || l.isHeldByFailingJob()) {
		l.addOnce(StartedJob{Digest: f.Digest, Queue: f.Queue, VHost: f.VHost, Job: f.Job, Repeats: true})
	}
	hasLaterRow := map[string]bool{}
	for _, r := range l.Failed {
		if r.Lock != l.Identity || hasLaterRow[r.Digest] {
			continue
		}
		hasLaterRow[r.Digest] = true
		if r.Outcome == jobs.Requeued || r.Outcome == jobs.Repeated {
			l.addOnce(StartedJob{
				Digest:       r.Digest,
				Queue:        r.Queue,
				VHost:        r.VHost,
				Job:          roster.Job{Kind: r.Kind, MessageID: r.MessageID, Title: r.Title},
				Repeats:      true,
				MayHaveEnded: !l.isLatestAttempt(r),
			})
		}
	}
}

// addOnce adds b to l.Begun unless a job with the same message digest is already listed. Identical
// messages have the same digest. Without this check, a job on its first attempt could be blamed for
// the failure of an earlier, identical job.
func (l *Lock) addOnce(b StartedJob) {
	if b.Digest != "" && !slices.ContainsFunc(l.Begun, func(o StartedJob) bool { return o.Digest == b.Digest }) {
		l.Begun = append(l.Begun, b)
	}
}

// forgetEndedJob clears l.Failing if the newest failure journal row for that job is a rejection, or
// if the key has been leased since. A sidecar isn't told when the job ends elsewhere or reaches the
// delivery limit.
func (l *Lock) forgetEndedJob() {
	if l.Failing == nil || l.Failing.Digest == "" {
		return
	}
	i := slices.IndexFunc(l.Failed, func(r journal.Row) bool { return r.Digest == l.Failing.Digest })
	if i >= 0 && (l.Failed[i].Outcome == jobs.Rejected || l.wasLeasedSinceFailures()) {
		l.Failing = nil
	}
}

// isLatestAttempt reports whether failure journal row r includes the attempt that ran under the
// lock's most recent past lease.
func (l *Lock) isLatestAttempt(r journal.Row) bool {
	return len(l.Last) > 0 && slices.Contains(r.Tokens, l.Last[0].Token)
}

// Blocker returns the job that is blocking the key: either it holds the lease, or it is about to be
// retried. It returns false if there is no such job that an operator can cancel.
func (l Lock) Blocker() (StartedJob, bool) {
	if len(l.Begun) == 0 || l.Begun[0].MayHaveEnded {
		return StartedJob{}, false
	}
	b := l.Begun[0]
	if b.Token != 0 || l.Holder == nil || l.isHeldByFailingJob() {
		return b, true
	}
	// The holder may still be this job, because its attempts can fail too quickly to appear in the
	// sidecar's report.
	_, loops := l.loopingRow(b.Digest)
	return b, l.Holder.awaitsReport() && (l.isOftenInterrupted(b) || b.Repeats && loops)
}

// awaitsReport reports whether the lease belongs to the requester and is so new that its job may
// not have appeared in the sidecar's report yet.
func (h Holder) awaitsReport() bool {
	return !h.Other && h.Queue == "" && h.HeldMS < roster.MaxReportDelay.Milliseconds()
}

// isBetweenFailures reports whether the key is free only until the next attempt of a job that keeps
// failing.
func (l Lock) isBetweenFailures() bool {
	b, found := l.Blocker()
	return found && l.Holder == nil && (l.Failing != nil || l.isOftenInterrupted(b))
}

// isOftenInterrupted reports whether the attempts of job b are repeatedly interrupted by its
// channel closing.
func (l Lock) isOftenInterrupted(b StartedJob) bool {
	return b.Repeats && slices.ContainsFunc(l.Failed, func(r journal.Row) bool {
		return r.Digest == b.Digest && r.Outcome == jobs.Requeued && r.IsOftenInterrupted()
	})
}

// adviseCancel returns advice with the command that cancels the job blocking the key, or nil if no
// such job can be cancelled.
func adviseCancel(l Lock) []Advice {
	b, found := l.Blocker()
	if !found || l.justStarted {
		return nil
	}
	return []Advice{{"To cancel " + b.String() + " and dead-letter it, run:", b.CancelCommand(l.Identity)}}
}
