package fence

import (
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// LeaseIDMonitor counts the fenced writes that carry no lease ID. It also logs a one-time warning
// for each of two unsafe setups, which would otherwise go unnoticed until a write from a stale
// attempt (one that has lost its lease but is still running) is accepted:
//
//   - Workers send lease IDs with messages but not with documents. Some CouchDB clients drop the
//     header silently.
//   - A worker reports that a stale attempt has stopped, but some of its writes carry no lease ID.
//     The key's next job then starts, and a leftover thread or subprocess of the stale attempt can
//     write under the new job's lease.
//
// A nil LeaseIDMonitor does nothing. It is safe for concurrent use.
type LeaseIDMonitor struct {
	Logger *zap.Logger
	// KindOf, if set, returns the kind (such as the task name) of the job that most likely made a
	// write for the given key.
	KindOf func(leaseclient.Identity) string

	missing                                missingIDCounts
	sawMessageWithID, sawDocumentWithoutID atomic.Bool
	sawStopReport, allowedWithoutID        atomic.Bool
	warnedOfDocument, warnedOfStop         sync.Once
}

// RecordMissingID counts a fenced write that carries no lease ID. key is zero if the write has no
// key. refused says whether the policy refused the write because the lease ID was missing.
func (w *LeaseIDMonitor) RecordMissingID(source MissingIDSource, key leaseclient.Identity, refused bool) {
	if w == nil {
		return
	}
	if w.KindOf != nil {
		source.Kind = w.KindOf(key)
	}
	w.missing.add(source)
	if !refused && !w.allowedWithoutID.Load() {
		w.allowedWithoutID.Store(true)
		w.warnIfStopUnsafe()
	}
}

// RecordStopReport records that a worker has reported a stale attempt as stopped.
func (w *LeaseIDMonitor) RecordStopReport() {
	if w != nil {
		w.sawStopReport.Store(true)
		w.warnIfStopUnsafe()
	}
}

func (w *LeaseIDMonitor) warnIfStopUnsafe() {
	if w.sawStopReport.Load() && w.allowedWithoutID.Load() {
		w.warnedOfStop.Do(func() {
			w.Logger.Warn("the worker reports that jobs have stopped after losing their lease, but some of its writes have no lease ID, " +
				"so a leftover thread or subprocess could write under the next job's lease; send the header " + HTTPHeaderLease +
				" with each document and " + HeaderLease + " with each message, then add `unnamed: deny` to the policy's write rules")
		})
	}
}

// RecordMessageWithID records that a worker has published a message with a lease ID.
func (w *LeaseIDMonitor) RecordMessageWithID() {
	if w != nil && !w.sawMessageWithID.Load() {
		w.sawMessageWithID.Store(true)
		w.warnIfOnlyMessagesHaveID()
	}
}

// RecordDocumentWithoutID records that a document write carried no lease ID, so that the sidecar
// had to choose its lease.
func (w *LeaseIDMonitor) RecordDocumentWithoutID() {
	if w != nil && !w.sawDocumentWithoutID.Load() {
		w.sawDocumentWithoutID.Store(true)
		w.warnIfOnlyMessagesHaveID()
	}
}

func (w *LeaseIDMonitor) warnIfOnlyMessagesHaveID() {
	if w.sawMessageWithID.Load() && w.sawDocumentWithoutID.Load() {
		w.warnedOfDocument.Do(func() {
			w.Logger.Warn("a document write has no lease ID, although the worker's messages do; send the header " + HTTPHeaderLease +
				" with each write to CouchDB, or a job that has lost its lease could write under the next attempt's lease")
		})
	}
}
