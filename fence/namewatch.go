package fence

import (
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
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
	// KindOf, if set, returns the kind of the job that has probably made a write for a target.
	KindOf func(leaseclient.Identity) string

	unnamed                        unnamedCounts
	namedMessage, unnamedDocument  atomic.Bool
	stopped, unnamedAllowed        atomic.Bool
	warnedOfDocument, warnedOfStop sync.Once
}

// NoteUnnamed counts a fenced write that names no lease. target is zero if the write has none. refused is set if its rule has
// refused it for the missing name.
func (w *NameWatch) NoteUnnamed(source UnnamedSource, target leaseclient.Identity, refused bool) {
	if w == nil {
		return
	}
	if w.KindOf != nil {
		source.Kind = w.KindOf(target)
	}
	w.unnamed.add(source)
	if !refused && !w.unnamedAllowed.Load() {
		w.unnamedAllowed.Store(true)
		w.warnOfStop()
	}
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
