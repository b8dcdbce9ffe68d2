package jobs

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
)

// A worker that ignores a permanent refusal and acknowledges its job would make RabbitMQ delete the
// only copy of that work. The sidecar forwards such an acknowledgment as a rejection instead, so
// that RabbitMQ dead-letters the job.
//
// A dead-lettered job is meant to be resent, so a wrong guess would repeat a complete job. The
// sidecar therefore rejects a job only if the write identifies it.

// MissingWrites holds an attempt's permanently refused writes, until the worker repeats or replaces
// them, or publishes a retry message. It is safe for concurrent use, and a nil
// *MissingWrites stays empty.
type MissingWrites struct {
	mu sync.Mutex
	// keys maps the [FailedWrite.Key] of each write to its [FailedWrite.replacedBy]. The empty key
	// stands for all writes beyond maxTrackedRefusals, and no successful write clears it.
	keys map[string]string
	// cause describes the latest refusal.
	cause string
	// rejected is set once the attempt's acknowledgment has been forwarded as a rejection.
	rejected bool
}

// Any reports whether a write is missing, so that the job should be rejected if the worker
// acknowledges it.
func (m *MissingWrites) Any() bool { return m.update(func() {}) }

// RecordRejection records that the attempt's acknowledgment is forwarded as a rejection.
func (m *MissingWrites) RecordRejection() { m.update(func() { m.rejected = true }) }

func (m *MissingWrites) add(w FailedWrite) {
	m.update(func() {
		if m.keys == nil {
			m.keys = map[string]string{}
		}
		if m.cause = w.Cause; len(m.keys) < maxTrackedRefusals {
			m.keys[w.Key] = w.replacedBy()
		} else {
			m.keys[""] = ""
		}
	})
}

// anyMessage stands in for the document of a write that publishes a message.
const anyMessage = "message"

// replacedBy returns the document whose next write by the same job shows that the job has handled
// the refusal of w. It returns anyMessage for a message that was too large, and "" if only the same
// write will do.
func (w FailedWrite) replacedBy() string {
	switch _, id, _ := strings.Cut(w.Document, "/"); {
	case id != "":
		return w.Document
	case w.Document == "" && w.Code == leaseclient.CodeTooLarge:
		return anyMessage
	}
	return ""
}

// accept clears the write that w repeats, those that it replaces if isOwn says that the job made w,
// and all writes if w is the job's retry message. It reports whether any write is still missing.
func (m *MissingWrites) accept(w AcceptedWrite, isOwn, isRetryMessage bool) (left bool) {
	return m.update(func() {
		if w.Key != "" {
			delete(m.keys, w.Key)
		}
		switch written := cmp.Or(w.Document, anyMessage); {
		case isRetryMessage:
			m.keys = nil
		case isOwn:
			maps.DeleteFunc(m.keys, func(_, replacedBy string) bool { return replacedBy == written })
		}
	})
}

// endAttempt resets m for the job's next attempt. It returns the cause of the latest refusal if a
// write is still missing, and reports whether the sidecar rejected the finished attempt.
func (m *MissingWrites) endAttempt() (cause string, rejected bool) {
	m.update(func() {
		if rejected = m.rejected; rejected || len(m.keys) > 0 {
			cause = m.cause
		}
		m.keys, m.cause, m.rejected = nil, "", false
	})
	return cause, rejected
}

// update calls change under the mutex, unless m is nil, and reports whether a write is missing.
func (m *MissingWrites) update(change func()) (left bool) {
	if m == nil {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
	return len(m.keys) > 0
}

// mayIdentifyJob reports whether w is a permanently refused result that can be traced to a job at
// the worker. A request without content, such as the creation of an index, isn't a result. A write
// that "unnamed: deny" refused may come from a thread of an earlier job.
func (w FailedWrite) mayIdentifyJob() bool {
	return w.Fault == Permanent && w.Key != "" && !w.fromEndedAttempt && !w.lacksLeaseID
}

// addMissingWrite records w on the jobs in writers, which have its lease ID or its key. A write
// that carries some other lease isn't theirs. t.mu must be held.
func (t *Table) addMissingWrite(writers []*job, w FailedWrite) {
	if !w.mayIdentifyJob() {
		return
	}
	for _, j := range writers {
		if j.mayHaveWritten(w) && (!w.carriesLeaseID() || w.SentLeaseID == j.ref.LeaseID || w.LeaseID == j.ref.LeaseID) {
			j.Missing.add(w)
			t.anyFailed.Store(true)
		}
	}
}

// addMissingWriteOfUnleased records w, whose key no job with a lease has, on the jobs without a
// lease whose messages contain that key. It records nothing if those jobs are of several kinds,
// because only one kind may write. It returns the sequence numbers of the jobs on which it recorded
// w. t.mu must be held.
func (t *Table) addMissingWriteOfUnleased(w FailedWrite) (numbers []uint64) {
	if !w.mayIdentifyJob() || w.carriesLeaseID() {
		return nil
	}
	lacksKey := func(u *unleasedJob) bool { return !u.Keyless.Has(w.TargetID) }
	writers := slices.DeleteFunc(slices.Clone(t.unleased.atWorker), lacksKey)
	if slices.ContainsFunc(writers, func(u *unleasedJob) bool { return u.Kind != writers[0].Kind }) {
		return nil
	}
	for _, u := range writers {
		u.Missing.add(w)
		t.anyFailed.Store(true)
		numbers = append(numbers, u.number)
	}
	return numbers
}

// acceptMissingWrites applies the successful write w to all jobs at the worker, and reports whether
// any of them still has a missing write. t.mu must be held.
func (t *Table) acceptMissingWrites(w AcceptedWrite) (left bool) {
	hasID := func(id string) bool { return id != "" && id == w.MessageID }
	for _, j := range t.byState[atWorker] {
		left = j.Missing.accept(w, slices.Contains(w.JobKeys, j.key.id), hasID(j.MessageID)) || left
	}
	for _, u := range t.unleased.atWorker {
		hasBody := len(u.Body) > 0 && bytes.Equal(u.Body, w.Body)
		left = u.Missing.accept(w, false, hasID(u.MessageID) || hasBody) || left
	}
	return left
}

// recordMissingWrites completes the record r of an attempt that was rejected, by the worker or by
// the sidecar, after the refusals in missing. It reports whether that is the case. t.mu must be held.
func (t *Table) recordMissingWrites(r *Record, missing *MissingWrites) bool {
	cause, rejected := missing.endAttempt()
	bySidecar := rejected && r.Outcome == Acknowledged
	if !bySidecar && (cause == "" || r.Outcome != Rejected) {
		return false
	}
	r.Outcome, r.Refusal = Rejected, withoutAdvice(cause)
	if bySidecar {
		t.logSidecarRejection(r)
	}
	return true
}

func (t *Table) logSidecarRejection(r *Record) {
	t.opts.Logger.Warn("rejected a job that the worker acknowledged, because one of its writes was refused permanently; "+
		"its message is dead-lettered, or discarded if the queue has no dead-letter exchange",
		zap.String("do", "correct the policy or the worker first, then resend the job; its accepted writes are already stored and will be repeated; "+
			"see docs/dead-letter-queues.md"),
		alerts.FieldIfSet("target_id", r.Lock.TargetID),
		zap.String("queue", r.Queue),
		KindField(r.Kind),
		alerts.FieldIfSet("message_id", r.MessageID),
		zap.String("why", r.Refusal))
}
