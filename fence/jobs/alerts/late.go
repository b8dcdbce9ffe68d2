package alerts

import (
	"strings"
	"time"
)

// A job that is acknowledged before its work does not run again, and the sidecar does not see its end. So a permanent refusal
// of its write is reported at once, and a temporary one when the worker has ceased to retry. A retry has equal
// content. Until the worker gets another job, any write of the same document counts, too, since it may have a new timestamp.

// maxLateRefusals bounds the refusals that wait for a retry. Further ones are reported at once.
const maxLateRefusals = 10_000

// lateRefusal is the refused write of a job that may be acknowledged. Its timer reports the lost result.
type lateRefusal struct {
	*Refusal
	timer *time.Timer
}

// AttributeToFinished handles the refused write of a job that does not run again.
func (b *Board) AttributeToFinished(w Write, refusal *Refusal) {
	if !w.Temporary {
		b.reportDropped(b.awaitRetry(w.Key, refusal))
		return
	}
	if hasID := strings.Count(w.Document, "/") > 1; hasID && len(b.latestWrites) < maxLateRefusals {
		b.forgetLate(b.latestWrites[w.Document])
		if b.latestWrites == nil {
			b.latestWrites = map[string]string{}
		}
		b.latestWrites[w.Document] = w.Key
	}
	b.awaitRetry(w.Key, refusal)
}

// RecordDelivery records that the worker gets a job. From then on, only a write with equal content counts as a retry.
func (b *Board) RecordDelivery() { b.latestWrites = nil }

// awaitRetry reports a refusal later, unless the worker repeats the write with success. It returns the refusal that stands for
// all attempts.
func (b *Board) awaitRetry(key string, refusal *Refusal) *Refusal {
	if earlier := b.lateRefusals[key]; earlier != nil {
		return earlier.Refusal
	}
	if key == "" || b.closed || len(b.lateRefusals) >= maxLateRefusals {
		b.reportDropped(refusal)
		return refusal
	}
	late := &lateRefusal{Refusal: refusal}
	late.timer = time.AfterFunc(b.opts.RetryTime, func() {
		b.opts.Lock.Lock()
		defer b.opts.Lock.Unlock()
		if b.lateRefusals[key] == late {
			delete(b.lateRefusals, key)
			b.reportDropped(refusal)
		}
	})
	b.lateRefusals[key] = late
	b.opts.OnPending()
	return refusal
}

// RecordFailedWrite gives a worker more time while it repeats a write.
func (b *Board) RecordFailedWrite(key string) {
	if late := b.lateRefusals[key]; late != nil && !late.reported {
		late.timer.Reset(b.opts.RetryTime)
	}
}

// RecordAcceptedWrite forgets the refusals that a successful write makes up for, and reports whether any are left.
func (b *Board) RecordAcceptedWrite(key, document string) (pending bool) {
	b.forgetLate(key)
	b.forgetLate(b.latestWrites[document])
	delete(b.latestWrites, document)
	b.unleased.Forget(key)
	return len(b.unleased) > 0 || len(b.lateRefusals) > 0
}

func (b *Board) forgetLate(key string) {
	if late := b.lateRefusals[key]; late != nil {
		late.timer.Stop()
		delete(b.lateRefusals, key)
	}
}

// Close ends the wait for all retries, and reports their refusals.
func (b *Board) Close() {
	b.closed = true
	b.closeFailing()
	b.closeTimeouts()
	for _, late := range b.lateRefusals {
		late.timer.Stop()
		b.reportDropped(late.Refusal)
	}
	clear(b.lateRefusals)
}
