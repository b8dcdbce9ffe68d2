package alerts

import (
	"slices"
	"time"

	"go.uber.org/zap"
)

const (
	// supersededThreshold is the number of runs of one message at which [KindSuperseded] begins.
	supersededThreshold = 4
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

// attemptCount counts runs. last is the number of the latest one.
type attemptCount struct {
	attempts int
	last     uint64
}

// RecordSuperseded counts a run of a message whose write has got superseded. Each run has its own number above zero.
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
		b.RaiseOriginAlert(j, targetID, KindSuperseded, "a job comes back again and again after superseded: let the worker acknowledge it after that refusal")
	}
}

// RaiseOriginAlert raises an alert, unless the job's queue has just had one of its kind.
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

// OriginAlerts returns the latest alerts about origins, the newest first.
func (b *Board) OriginAlerts() []OriginAlert { return slices.Clone(b.origins) }
