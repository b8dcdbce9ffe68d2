package why

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

// StartedJob is a job of a lock that runs, or that has run and may run again. An operator can cancel it.
type StartedJob struct {
	// Digest identifies the job's message. Equal messages have the same digest.
	Digest string     `json:"digest"`
	Queue  string     `json:"queue"`
	Job    roster.Job `json:"job,omitzero"`
	// VHost is the virtual host of the queue. It is empty if the job's sidecar does not report it.
	VHost string `json:"vhost,omitempty"`
	// LeaseID and Token are set while the job runs.
	LeaseID string `json:"lease_id,omitempty"`
	Token   uint64 `json:"fencing_token,omitempty"`
	// Repeats is set unless the job is in its first run.
	Repeats bool `json:"repeats,omitempty"`
	// MayHaveEnded is set if only the journal knows the job, and the lock has had a later lease.
	MayHaveEnded bool `json:"may_have_ended,omitempty"`
}

// String names the job for people.
func (b StartedJob) String() string { return "the job from " + label(b.Queue, b.Job) }

// CancelCommand returns the command that cancels the job. A target has no character that needs quotes.
func (b StartedJob) CancelCommand(lock leaseclient.Identity) string {
	command := fmt.Sprintf("fencerider cancel %s --job %s", lock.TargetID, b.Digest)
	if b.Token != 0 {
		command += fmt.Sprintf(" --token %d", b.Token)
	}
	return command + " --reason stuck"
}

// addStartedJob adds the job of a report's item, if that job has begun.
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

// addUnreportedJobs adds the jobs that no item may show: a job whose runs are too short for a
// report, and the jobs that have gone back to their queues.
func (l *Lock) addUnreportedJobs() {
	if f := l.Failing; f != nil && !l.wasRejected(f.Digest) && (l.Holder == nil || l.isHeldByFailingJob()) {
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

// addOnce adds a job unless the lock has one with its digest. So the failure of an earlier job
// cannot stand for an equal job in its first run.
func (l *Lock) addOnce(b StartedJob) {
	if b.Digest != "" && !slices.ContainsFunc(l.Begun, func(o StartedJob) bool { return o.Digest == b.Digest }) {
		l.Begun = append(l.Begun, b)
	}
}

// wasRejected reports whether the latest row of a message is its rejection. Another sidecar can
// still report the message as failing.
func (l *Lock) wasRejected(digest string) bool {
	i := slices.IndexFunc(l.Failed, func(r journal.Row) bool { return r.Digest == digest })
	return i >= 0 && l.Failed[i].Outcome == jobs.Rejected
}

// isLatestAttempt reports whether a row has the lock's latest run that has ended.
func (l *Lock) isLatestAttempt(r journal.Row) bool {
	return len(l.Last) > 0 && slices.Contains(r.Tokens, l.Last[0].Token)
}

// Blocker returns the job that holds the key, or that is expected back, if an operator can cancel it.
func (l Lock) Blocker() (StartedJob, bool) {
	if len(l.Begun) == 0 || l.Begun[0].MayHaveEnded {
		return StartedJob{}, false
	}
	b := l.Begun[0]
	if b.Token != 0 || l.Holder == nil || l.isHeldByFailingJob() {
		return b, true
	}
	// The runs of a job that crashes its worker can be too short for a report.
	return b, l.Holder.awaitsReport() && l.isOftenInterrupted(b)
}

// awaitsReport reports whether the asker's holder has no reported job, and may still get one.
func (h Holder) awaitsReport() bool {
	return !h.Other && h.Queue == "" && h.HeldMS < roster.MaxReportDelay.Milliseconds()
}

// isBetweenFailures reports whether the key is free only until its failing job comes back.
func (l Lock) isBetweenFailures() bool {
	b, found := l.Blocker()
	return found && l.Holder == nil && (l.Failing != nil || l.isOftenInterrupted(b))
}

// isOftenInterrupted reports whether the runs of a job keep ending with their channels.
func (l Lock) isOftenInterrupted(b StartedJob) bool {
	return b.Repeats && slices.ContainsFunc(l.Failed, func(r journal.Row) bool {
		return r.Digest == b.Digest && r.Outcome == jobs.Requeued && r.IsOftenInterrupted()
	})
}

// adviseCancel names the command that cancels the job which keeps a key.
func adviseCancel(l Lock) []Advice {
	b, found := l.Blocker()
	if !found {
		return nil
	}
	return []Advice{{"If " + b.String() + " must not go on, make it a dead letter:", b.CancelCommand(l.Identity)}}
}
