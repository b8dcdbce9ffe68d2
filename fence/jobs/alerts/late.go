package alerts

import (
	"strings"
	"time"
)

// This file handles refused writes from jobs that were acknowledged before doing their work. Such a
// job is never retried, and the sidecar can't see when it finishes. A permanent refusal is
// therefore reported immediately, and a temporary refusal is reported once the worker stops
// retrying the write.
//
// A write counts as a retry if it has the same content as the refused write. Until the worker
// receives another job, any write to the same document also counts, because a retry may carry a new
// timestamp.

// maxLateRefusals limits how many refused writes can be waiting for a retry. Beyond the limit,
// refusals are reported immediately.
const maxLateRefusals = 10_000

// lateRefusal is a refused write whose job may already have been acknowledged. Unless the worker
// retries the write successfully, the timer reports it as a dropped result.
type lateRefusal struct {
	*Refusal
	timer *time.Timer
}

// AttributeToFinished handles a refused write from a job that won't be retried. A permanent refusal
// is reported immediately; a temporary one is reported unless the worker retries the write
// successfully.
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

// RecordDelivery records that the worker has received a new job. From then on, a write counts as a
// retry of an earlier refused write only if its content is identical.
func (b *Board) RecordDelivery() { b.latestWrites = nil }

// awaitRetry reports a refusal as a dropped result after [Options].RetryTime, unless the worker
// retries the write successfully first. If the same write was already refused, it returns that
// earlier refusal, so that all tries are reported once. Otherwise it returns its argument.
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

// RecordFailedWrite records another failed try of a refused write. It restarts the write's timer,
// so that no dropped result is reported while the worker is still retrying.
func (b *Board) RecordFailedWrite(key string) {
	if late := b.lateRefusals[key]; late != nil && !late.reported {
		late.timer.Reset(b.opts.RetryTime)
	}
}

// RecordAcceptedWrite clears the refusals that a successful write has made up for. It reports
// whether any refusals are still pending.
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

// Close stops the board's timers and raises all pending alerts. Refused writes that were still
// waiting for a retry are reported as dropped results.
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
