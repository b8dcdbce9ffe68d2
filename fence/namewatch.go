package fence

import (
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
)

// NameWatch warns once if workers name their leases in messages, and not in documents. Some clients of CouchDB drop the header
// without an error, and nothing else shows that before a lost run's document has passed. A nil watch does nothing. It is safe
// for concurrent use.
type NameWatch struct {
	Logger *zap.Logger

	namedMessage, unnamedDocument atomic.Bool
	warned                        sync.Once
}

// NoteNamedMessage records a message that names a lease.
func (w *NameWatch) NoteNamedMessage() {
	if w != nil && !w.namedMessage.Load() {
		w.namedMessage.Store(true)
		w.warnOfBoth()
	}
}

// NoteUnnamedDocument records a fenced document that names no lease.
func (w *NameWatch) NoteUnnamedDocument() {
	if w != nil && !w.unnamedDocument.Load() {
		w.unnamedDocument.Store(true)
		w.warnOfBoth()
	}
}

func (w *NameWatch) warnOfBoth() {
	if w.namedMessage.Load() && w.unnamedDocument.Load() {
		w.warned.Do(func() {
			w.Logger.Warn("a document names no lease, although messages do; send the header " + HTTPHeaderLease +
				" with each write to CouchDB, or the document of a lost run can pass under the next run's lease")
		})
	}
}
