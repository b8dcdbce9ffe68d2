package jobs

import (
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// The kinds of alert that a [Table] raises.
const (
	// AlertLostResult is for a job that was acknowledged or rejected although the sidecar has refused one of its writes for good.
	AlertLostResult = "lost_result"
	// AlertJobRefused is for a job that has had a write refused in several runs.
	AlertJobRefused = "job_refused"
)

// maxLostResults bounds the lost results that the status shows.
const maxLostResults = 20

// permanentRefusal is one refused write. All jobs that may have made the write share it, so that it is reported once.
type permanentRefusal struct {
	cause    string
	reported bool
}

// LostResult is a write of an acknowledged or rejected job that did not arrive.
type LostResult struct {
	At       time.Time `json:"at"`
	TargetID string    `json:"target_id"`
	Queue    string    `json:"queue"`
	Cause    string    `json:"cause"`
}

// loseResult reports a lost result to the log, the metrics and the status. t.mu must be held.
func (t *Table) loseResult(queue string, id leaseclient.Identity, cause string) {
	t.opts.OnAlert(AlertLostResult)
	t.opts.Logger.Error("a result is lost: the worker has acknowledged or rejected a job, and the sidecar has refused one of its writes",
		zap.String("alert", AlertLostResult), zap.String("target_id", id.TargetID), zap.String("queue", queue), zap.String("why", cause))
	t.lostResults = append(t.lostResults, LostResult{At: time.Now().UTC().Truncate(time.Second), TargetID: id.TargetID, Queue: queue, Cause: cause})
	t.lostResults = t.lostResults[max(0, len(t.lostResults)-maxLostResults):]
}

// LostResults returns the latest lost results, the newest first.
func (t *Table) LostResults() []LostResult {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := append([]LostResult{}, t.lostResults...)
	slices.Reverse(all)
	return all
}
