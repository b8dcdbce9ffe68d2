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

// MaxDroppedResults bounds the lost results that the status shows.
const MaxDroppedResults = 20

// AdviceSeparator separates the cause of a lost result from its advice.
const AdviceSeparator = "; advice: "

// Label has the texts by which an operator finds a job, and can send it again.
type Label struct {
	Queue     string `json:"queue"`
	Kind      string `json:"kind,omitempty"`
	MessageID string `json:"message_id,omitempty"`
	// Title is that of the policy's decision.
	Title string `json:"title,omitempty"`
}

// String returns a text such as "jobs (tasks.ship, id 4f1c)", or "scans for shop.test" with a title.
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

// DroppedResult is a write of an acknowledged or rejected job that did not arrive.
type DroppedResult struct {
	At time.Time `json:"at"`
	// Number counts the lost results since the sidecar's start, including this one.
	Number int `json:"-"`
	// TargetID is the target of the write. If the write names none, it is that of a job that may have made the write.
	TargetID string               `json:"target_id"`
	Lock     leaseclient.Identity `json:"-"`
	// JobLease is set if the job had ended under a lease before the write.
	JobLease leaseclient.Ref `json:"-"`
	// Queue is empty for a write outside any job.
	Queue string `json:"queue"`
	// Kind has the kinds of the jobs that may have made the write, as in "tasks.bill or tasks.ship".
	Kind  string `json:"kind,omitempty"`
	Cause string `json:"cause"`
	// Code is that of the refusal; empty for a write that was dropped.
	Code leaseclient.Code `json:"-"`
	// Jobs has the first few jobs that may have made the write, and MoreJobs counts the others.
	Jobs     []Label `json:"jobs,omitempty"`
	MoreJobs int     `json:"more_jobs,omitempty"`
}

// Authors names the jobs that may have made the write. The text is empty for a write outside any job.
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

// reportDropped reports a lost result once, to the log, the metrics and the status.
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
	b.opts.Logger.Error("a result is lost: a write was refused, and the job does not run again",
		zap.String("do", "remove the cause, and send the job again: docs/dead-letters.md"),
		zap.String("alert", KindLostResult), zap.String("what", p.summary), FieldIfSet("job", r.Authors()),
		zap.String("target_id", r.TargetID), FieldIfSet("queue", r.Queue), FieldIfSet("kind", r.Kind), zap.String("why", r.Cause))
	b.opts.OnDropped(r)
	b.droppedResults = append(b.droppedResults, r)
	b.droppedResults = b.droppedResults[max(0, len(b.droppedResults)-MaxDroppedResults):]
}

// DroppedResults returns the latest lost results, the newest first. Their advice is that of [Board.Hints].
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
