package docwrite

import (
	"net/http"
	"sync"
)

// maxPending is the maximum number of writes that a [Pending] table holds. Further writes aren't
// recorded.
const maxPending = 10_000

// Pending is an in-memory table of writes whose outcome is unknown. The [Writer] uses it to give
// the [Replayer] in the same process data that the commit log lacks, such as the worker's
// credentials. It is safe for concurrent use. A nil Pending stores nothing.
type Pending struct {
	mu    sync.Mutex
	known map[string]*pendingWrite
}

// pendingWrite holds the in-memory data for one write that is waiting for settlement.
type pendingWrite struct {
	// login holds the worker's credentials, which are never written to the commit log. It is set to
	// nil once CouchDB has refused them.
	login http.Header
	// doc is the document body, which the commit log omits if it is too large. It is retained only
	// while the worker is waiting for the result.
	doc []byte
	// response is CouchDB's response to the replayed write, if settlement has replayed it.
	response *Response
}

// NewPending returns an empty [Pending] table.
func NewPending() *Pending { return &Pending{known: make(map[string]*pendingWrite)} }

// put records a write under its commit ID, unless the table is full.
func (p *Pending) put(commitID string, w *pendingWrite) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.known) < maxPending {
		p.known[commitID] = w
	}
}

// with calls f, while holding p.mu, with the write recorded under commitID. It does nothing if
// there is no such write.
func (p *Pending) with(commitID string, f func(*pendingWrite)) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.known[commitID]; w != nil {
		f(w)
	}
}

// detach frees the document body of a write whose worker is no longer waiting. It returns CouchDB's
// response to the replay, or nil if there was none.
func (p *Pending) detach(w *pendingWrite) *Response {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w.doc = nil
	return w.response
}

// drop removes a write from the table once its commit has an outcome.
func (p *Pending) drop(commitID string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.known, commitID)
}
