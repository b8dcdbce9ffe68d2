package docwrite

import (
	"net/http"
	"sync"
)

// maxPending bounds the writes that are remembered.
const maxPending = 10_000

// Pending passes data about writes in doubt, which the commit log lacks, from the writer to the effector of the same
// process. It is safe for concurrent use. A nil Pending stores nothing.
type Pending struct {
	mu    sync.Mutex
	known map[string]*pendingWrite
}

// pendingWrite is one write in doubt.
type pendingWrite struct {
	// login has the worker's credentials, which the commit log never has. It is nil once CouchDB has refused them.
	login http.Header
	// doc is the document, as long as its worker waits. The log may not carry it.
	doc []byte
	// response is CouchDB's response to the settler's repetition of the write.
	response *Response
}

// NewPending returns an empty table.
func NewPending() *Pending { return &Pending{known: make(map[string]*pendingWrite)} }

// put remembers the write of a commit.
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

// with calls f with the write of a commit, if that write is known.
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

// detach drops the document of a write whose worker has stopped waiting, and returns CouchDB's response to the settler.
func (p *Pending) detach(w *pendingWrite) *Response {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w.doc = nil
	return w.response
}

// drop forgets a commit that has ended.
func (p *Pending) drop(commitID string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.known, commitID)
}
