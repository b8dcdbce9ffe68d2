package alerts

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// MaxDroppedResults limits how many dropped results the sidecar's status lists.
const MaxDroppedResults = 20

// AdviceSeparator separates the cause from the advice that follows it in [DroppedResult].Cause.
const AdviceSeparator = "; advice: "

// Label identifies a job to an operator, with enough detail to find its message and resend it.
type Label struct {
	Queue     string `json:"queue"`
	Kind      string `json:"kind,omitempty"`
	MessageID string `json:"message_id,omitempty"`
	// Title is a human-readable description of the job, if its policy rule defines one.
	Title string `json:"title,omitempty"`
}

// String formats the label as "jobs (tasks.ship, id 4f1c)", or as "scans for shop.test" if the job
// has a title.
func (l Label) String() string {
	source := l.Queue
	if l.Title != "" {
		source += " for " + l.Title
	}
	about := l.Kind
	if l.MessageID != "" {
		about = strings.TrimPrefix(about+", id "+l.MessageID, ", ")
	}
	if about == "" {
		return source
	}
	return source + " (" + about + ")"
}

// DroppedResult describes a write that was never applied and won't be retried, because the worker
// acknowledged or rejected its job anyway.
type DroppedResult struct {
	At time.Time `json:"at"`
	// Number is this dropped result's sequence number, counted from 1 since the sidecar started.
	Number int `json:"-"`
	// TargetID is the write's key. If the write has no key, TargetID is the key of a job that may
	// have made the write.
	TargetID string               `json:"target_id"`
	Lock     leaseclient.Identity `json:"-"`
	// JobLease is the lease that the job ran under. It is set only if the job had already finished
	// when the write was made.
	JobLease leaseclient.Ref `json:"-"`
	// Queue is the job's queue, or empty if the write was made outside any job.
	Queue string `json:"queue"`
	// Kind lists the types of the jobs that may have made the write, as in "tasks.bill or
	// tasks.ship".
	Kind  string `json:"kind,omitempty"`
	Cause string `json:"cause"`
	// Code is the error code that the worker received, or empty if the sidecar discarded the write
	// without returning an error.
	Code leaseclient.Code `json:"-"`
	// Jobs lists the first few jobs that may have made the write, and MoreJobs counts the rest.
	Jobs     []Label `json:"jobs,omitempty"`
	MoreJobs int     `json:"more_jobs,omitempty"`
}

// Authors describes the jobs that may have made the write, or returns "" if the write was made
// outside any job. Don't change the format: the failure journal stores and parses this text.
func (r DroppedResult) Authors() string {
	var names []string
	for _, j := range r.Jobs {
		names = append(names, j.String())
	}
	if r.MoreJobs > 0 {
		names = append(names, "others")
	}
	if len(names) > 1 {
		return fmt.Sprintf("one of %d jobs: %s", len(r.Jobs)+r.MoreJobs, strings.Join(names, " or "))
	}
	return cmp.Or(cmp.Or(names...), Label{Queue: r.Queue, Kind: r.Kind}.String())
}

// ShortenAuthors prepares the result of [DroppedResult.Authors] for display. Jobs without a kind or
// an ID have identical labels, so it turns "one of 3 jobs: q or q or q" into "one of 3 jobs from q".
// It returns any other text unchanged.
func ShortenAuthors(authors string) string {
	count, list, found := strings.Cut(authors, " jobs: ")
	if !found || !strings.HasPrefix(count, "one of ") {
		return authors
	}
	all := strings.Split(list, " or ")
	labels := slices.Compact(all)
	if len(labels) == 1 && len(all) > 1 {
		return count + " jobs from " + labels[0]
	}
	return count + " jobs: " + strings.Join(labels, " or ")
}

// reportDropped reports a refused write as a dropped result in the log, the metrics and the status.
// It does nothing if the refusal has already been reported.
func (b *Board) reportDropped(p *Refusal) {
	if p.isReported() {
		return
	}
	if p.group != nil {
		p.group.reported, p.group.missing = true, map[string]*Refusal{}
	}
	r := p.result
	b.droppedCount++
	p.reported, r.Number, r.At = true, b.droppedCount, time.Now().UTC().Truncate(time.Second)
	b.opts.OnAlert(KindLostResult)
	b.opts.Logger.Error("a result is lost: the sidecar refused a job's write, and the job will not be retried",
		zap.String("do", "fix the cause of the refusal, then resend the job; see docs/dead-letter-queues.md"),
		zap.String("alert", KindLostResult), zap.String("what", p.summary), FieldIfSet("job", ShortenAuthors(r.Authors())),
		zap.String("target_id", r.TargetID), FieldIfSet("queue", r.Queue), FieldIfSet("kind", r.Kind), zap.String("why", r.Cause))
	b.opts.OnDropped(r)
	b.droppedResults = append(b.droppedResults, r)
	b.droppedResults = b.droppedResults[max(0, len(b.droppedResults)-MaxDroppedResults):]
}

// DroppedResults returns the most recent dropped results, newest first. The advice in each Cause is
// brought up to date, so that it agrees with [Board.Hints].
func (b *Board) DroppedResults() []DroppedResult {
	all := append([]DroppedResult{}, b.droppedResults...)
	for i, r := range all {
		cause, advice, _ := strings.Cut(r.Cause, AdviceSeparator)
		if g, known := b.hints[advice]; known {
			all[i].Cause = strings.TrimSuffix(cause+AdviceSeparator+g.policy.AdviceOf(g.hint), AdviceSeparator)
		}
	}
	slices.Reverse(all)
	return all
}
