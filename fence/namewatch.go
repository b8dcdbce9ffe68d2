package fence

import (
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
)

// NameWatch counts the fenced writes that name no lease, and warns once of each of two dangers. Nothing else shows them before
// a lost run's write has passed:
//
//   - Workers name their leases in messages, and not in documents. Some clients of CouchDB drop the header without an error.
//   - A worker reports that a lost run has stopped, although some of its writes name no lease. The key's next job then starts,
//     and a thread or a tool of the old run can write under its lease.
//
// A nil watch does nothing. It is safe for concurrent use.
type NameWatch struct {
	Logger *zap.Logger

	unnamed                        atomic.Uint64
	namedMessage, unnamedDocument  atomic.Bool
	stopped, unnamedAllowed        atomic.Bool
	warnedOfDocument, warnedOfStop sync.Once
}

// NoteUnnamed counts a fenced write that names no lease. refused is set if its rule has refused it for that.
func (w *NameWatch) NoteUnnamed(refused bool) {
	if w == nil {
		return
	}
	w.unnamed.Add(1)
	if !refused && !w.unnamedAllowed.Load() {
		w.unnamedAllowed.Store(true)
		w.warnOfStop()
	}
}

// Unnamed returns the count of [NameWatch.NoteUnnamed].
func (w *NameWatch) Unnamed() uint64 {
	if w == nil {
		return 0
	}
	return w.unnamed.Load()
}

// NoteStop records a worker's report that a lost run has stopped.
func (w *NameWatch) NoteStop() {
	if w != nil {
		w.stopped.Store(true)
		w.warnOfStop()
	}
}

func (w *NameWatch) warnOfStop() {
	if w.stopped.Load() && w.unnamedAllowed.Load() {
		w.warnedOfStop.Do(func() {
			w.Logger.Warn("the worker reports lost runs as stopped, and some of its fenced writes name no lease, so a thread or a tool " +
				"that outlives such a run can write under the next job's lease; send the header " + HTTPHeaderLease + " with each " +
				"document and " + HeaderLease + " with each message, and then add `unnamed: deny` to the rules for writes")
		})
	}
}

// NoteNamedMessage records a message that names a lease.
func (w *NameWatch) NoteNamedMessage() {
	if w != nil && !w.namedMessage.Load() {
		w.namedMessage.Store(true)
		w.warnOfBoth()
	}
}

// NoteUnnamedDocument records a document that has got a lease without naming it.
func (w *NameWatch) NoteUnnamedDocument() {
	if w != nil && !w.unnamedDocument.Load() {
		w.unnamedDocument.Store(true)
		w.warnOfBoth()
	}
}

func (w *NameWatch) warnOfBoth() {
	if w.namedMessage.Load() && w.unnamedDocument.Load() {
		w.warnedOfDocument.Do(func() {
			w.Logger.Warn("a document names no lease, although messages do; send the header " + HTTPHeaderLease +
				" with each write to CouchDB, or the document of a lost run can pass under the next run's lease")
		})
	}
}
