package jobs

import (
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// The kinds of alert about "origin: ordered".
const (
	// AlertSuperseded is for a job that comes back again and again, although each of its runs gets superseded.
	AlertSuperseded = "job_superseded"
	// AlertSharedLock is for an ordered write whose job has a stamp of its own lock, and so no origin.
	AlertSharedLock = "origin_shared_lock"
)

const (
	// supersededRuns is the number of runs of one message at which [AlertSuperseded] begins.
	supersededRuns = 4
	// maxSuperseded bounds the messages whose runs are counted. Beyond it, all counts begin again.
	maxSuperseded = 10_000
	// maxOriginAlerts bounds the alerts that the status shows. originAlertEvery is the interval of one kind for one queue.
	maxOriginAlerts  = 20
	originAlertEvery = time.Minute
)

// OriginAlert is the latest alert of one kind for one queue.
type OriginAlert struct {
	At       time.Time `json:"at"`
	Kind     string    `json:"alert"`
	Queue    string    `json:"queue"`
	TargetID string    `json:"target_id"`
	Detail   string    `json:"detail"`
}

// originWatch is what the table remembers for the alerts about origins.
type originWatch struct {
	// superseded has the runs that got superseded, by [fence.JobOrigin.CommitID].
	superseded map[string]runCount
	// alerts are the latest alerts, the newest first.
	alerts []OriginAlert
}

// runCount counts runs. last is the [job.entry] of the latest one.
type runCount struct {
	runs int
	last uint64
}

// WriteSuperseded implements [Results].
func (t *Table) WriteSuperseded(used leaseclient.Ref, named string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	j := t.authorOf(used, named)
	if j == nil || j.Origin.CommitID == "" {
		return
	}
	count, known := t.origins.superseded[j.Origin.CommitID]
	if count.last == j.entry {
		return
	}
	if full := len(t.origins.superseded) >= maxSuperseded; t.origins.superseded == nil || full && !known {
		t.origins.superseded = map[string]runCount{}
	}
	t.origins.superseded[j.Origin.CommitID] = runCount{count.runs + 1, j.entry}
	if count.runs+1 >= supersededRuns {
		j.alertOfOrigin(AlertSuperseded, "a job comes back again and again after superseded: let the worker acknowledge it after that refusal")
	}
}

// alertOfOrigin raises an alert, unless the job's queue has just had one of its kind. t.mu must be held.
func (j *job) alertOfOrigin(kind, detail string) {
	t := j.t
	same := func(a OriginAlert) bool { return a.Kind == kind && a.Queue == j.Queue }
	if i := slices.IndexFunc(t.origins.alerts, same); i >= 0 && time.Since(t.origins.alerts[i].At) < originAlertEvery {
		return
	}
	a := OriginAlert{At: time.Now().UTC().Truncate(time.Second), Kind: kind, Queue: j.Queue, TargetID: j.target.id.TargetID, Detail: detail}
	alerts := slices.Insert(slices.DeleteFunc(t.origins.alerts, same), 0, a)
	t.origins.alerts = alerts[:min(len(alerts), maxOriginAlerts)]
	t.opts.OnAlert(kind)
	t.opts.Logger.Error(detail, zap.String("alert", kind), zap.String("target_id", a.TargetID), zap.String("queue", a.Queue), KindField(j.Kind))
}

// OriginAlerts returns the latest alerts about origins, the newest first.
func (t *Table) OriginAlerts() []OriginAlert {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.origins.alerts)
}
