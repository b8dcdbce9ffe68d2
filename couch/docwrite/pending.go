package docwrite

import (
	"net/http"
	"sync"
)

// maxPending bounds the writes that are remembered.
const maxPending = 10_000

// Pending is what the writer and the effector of one process share about writes in doubt, beyond
// the commit log. It is safe for concurrent use; a nil Pending remembers nothing.
type Pending struct {
	mu    sync.Mutex
	known map[string]*pendingWrite
}

// pendingWrite is one write in doubt.
type pendingWrite struct {
	// login has the worker's credentials, which the commit log never has. It is nil when CouchDB has
	// turned them down.
	login http.Header
	// doc is the document, as long as its worker waits. The log may not carry it.
	doc []byte
	// answer is CouchDB's answer to the repetition of the write.
	answer *Answer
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

// use calls f with the write of a commit, where that write is known.
func (p *Pending) use(commitID string, f func(*pendingWrite)) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.known[commitID]; w != nil {
		f(w)
	}
}

// leave returns CouchDB's answer to the repetition of a write whose worker waits no longer.
func (p *Pending) leave(w *pendingWrite) *Answer {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w.doc = nil
	return w.answer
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
