package fence

import (
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// LeaseIDMonitor counts the fenced writes that name no lease, and warns once of each of two dangers. Nothing else shows them before
// a lost run's write has passed:
//
//   - Workers name their leases in messages, and not in documents. Some clients of CouchDB drop the header without an error.
//   - A worker reports that a lost run has stopped, although some of its writes name no lease. The key's next job then starts,
//     and a thread or a tool of the old run can write under its lease.
//
// A nil watch does nothing. It is safe for concurrent use.
type LeaseIDMonitor struct {
	Logger *zap.Logger
	// KindOf, if set, returns the kind of the job that has probably made a write for a target.
	KindOf func(leaseclient.Identity) string

	missing                                missingIDCounts
	sawMessageWithID, sawDocumentWithoutID atomic.Bool
	sawStopReport, allowedWithoutID        atomic.Bool
	warnedOfDocument, warnedOfStop         sync.Once
}

// RecordMissingID counts a fenced write that names no lease. target is zero if the write has none. refused is set if its rule has
// refused it for the missing name.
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

// RecordStopReport records a worker's report that a lost run has stopped.
func (w *LeaseIDMonitor) RecordStopReport() {
	if w != nil {
		w.sawStopReport.Store(true)
		w.warnIfStopUnsafe()
	}
}

func (w *LeaseIDMonitor) warnIfStopUnsafe() {
	if w.sawStopReport.Load() && w.allowedWithoutID.Load() {
		w.warnedOfStop.Do(func() {
			w.Logger.Warn("the worker reports lost runs as stopped, and some of its fenced writes name no lease, so a thread or a tool " +
				"that outlives such a run can write under the next job's lease; send the header " + HTTPHeaderLease + " with each " +
				"document and " + HeaderLease + " with each message, and then add `unnamed: deny` to the rules for writes")
		})
	}
}

// RecordMessageWithID records a message that names a lease.
func (w *LeaseIDMonitor) RecordMessageWithID() {
	if w != nil && !w.sawMessageWithID.Load() {
		w.sawMessageWithID.Store(true)
		w.warnIfOnlyMessagesHaveID()
	}
}

// RecordDocumentWithoutID records a document that has got a lease without naming it.
func (w *LeaseIDMonitor) RecordDocumentWithoutID() {
	if w != nil && !w.sawDocumentWithoutID.Load() {
		w.sawDocumentWithoutID.Store(true)
		w.warnIfOnlyMessagesHaveID()
	}
}

func (w *LeaseIDMonitor) warnIfOnlyMessagesHaveID() {
	if w.sawMessageWithID.Load() && w.sawDocumentWithoutID.Load() {
		w.warnedOfDocument.Do(func() {
			w.Logger.Warn("a document names no lease, although messages do; send the header " + HTTPHeaderLease +
				" with each write to CouchDB, or the document of a lost run can pass under the next run's lease")
		})
	}
}
