package alerts

import (
	"slices"
	"time"

	"go.uber.org/zap"
)

const (
	// supersededThreshold is how many attempts of one message must have a write refused as
	// superseded before the [KindSuperseded] alert is raised.
	supersededThreshold = 4
	// maxSuperseded limits how many messages have their superseded attempts counted. When the limit
	// is exceeded, all counts are reset.
	maxSuperseded = 10_000
	// maxOriginAlerts limits how many [OriginAlert] values the sidecar's status lists.
	// originAlertEvery is the minimum time between two alerts of the same kind for the same queue.
	maxOriginAlerts  = 20
	originAlertEvery = time.Minute
)

// OriginAlert is an alert about writes under "origin: ordered". The board retains only the most
// recent alert of each kind per queue.
type OriginAlert struct {
	At       time.Time `json:"at"`
	Kind     string    `json:"alert"`
	Queue    string    `json:"queue"`
	TargetID string    `json:"target_id"`
	Detail   string    `json:"detail"`
}

// attemptCount counts a message's attempts. last identifies the attempt that was counted most
// recently, so that no attempt is counted twice.
type attemptCount struct {
	attempts int
	last     uint64
}

// RecordSuperseded records that a job's write was refused as superseded, and raises
// [KindSuperseded] if that has happened in too many attempts of the same message. attempt must be a
// nonzero number that is unique to the attempt.
func (b *Board) RecordSuperseded(j Label, targetID, message string, attempt uint64) {
	count, known := b.superseded[message]
	if count.last == attempt {
		return
	}
	if full := len(b.superseded) >= maxSuperseded; b.superseded == nil || full && !known {
		b.superseded = map[string]attemptCount{}
	}
	b.superseded[message] = attemptCount{count.attempts + 1, attempt}
	if count.attempts+1 >= supersededThreshold {
		b.RaiseOriginAlert(j, targetID, KindSuperseded, "a job keeps being retried although a newer result is already stored; "+
			"make the worker acknowledge the job when its write is refused with 403 superseded")
	}
}

// RaiseOriginAlert logs and records an [OriginAlert], unless the same kind of alert was raised for
// the job's queue within the last minute.
func (b *Board) RaiseOriginAlert(j Label, targetID, kind, detail string) {
	same := func(a OriginAlert) bool { return a.Kind == kind && a.Queue == j.Queue }
	if i := slices.IndexFunc(b.origins, same); i >= 0 && time.Since(b.origins[i].At) < originAlertEvery {
		return
	}
	a := OriginAlert{At: time.Now().UTC().Truncate(time.Second), Kind: kind, Queue: j.Queue, TargetID: targetID, Detail: detail}
	alerts := slices.Insert(slices.DeleteFunc(b.origins, same), 0, a)
	b.origins = alerts[:min(len(alerts), maxOriginAlerts)]
	b.opts.OnAlert(kind)
	b.opts.Logger.Error(detail, zap.String("alert", kind), zap.String("target_id", a.TargetID), zap.String("queue", a.Queue), FieldIfSet("kind", j.Kind))
}

// OriginAlerts returns the most recent alerts about writes under "origin: ordered", newest first.
func (b *Board) OriginAlerts() []OriginAlert { return slices.Clone(b.origins) }
