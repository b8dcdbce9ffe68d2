package fence

import (
	"slices"
	"strings"
	"sync"

	"github.com/starintel/fencerider/leaseclient"
)

// Hands knows which leases came with the messages that workers have in hand. The zero value
// is ready. It is safe for concurrent use.
type Hands struct {
	mu   sync.Mutex
	held map[string]*inHand
}

// inHand counts the messages of one lease.
type inHand struct {
	ref      leaseclient.Ref
	messages int
}

// Take implements [Leases].
func (h *Hands) Take(ref leaseclient.Ref) (drop func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.held == nil {
		h.held = make(map[string]*inHand)
	}
	if h.held[ref.LeaseID] == nil {
		h.held[ref.LeaseID] = &inHand{ref: ref}
	}
	h.held[ref.LeaseID].messages++
	return sync.OnceFunc(func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if e := h.held[ref.LeaseID]; e.messages > 1 {
			e.messages--
		} else {
			delete(h.held, ref.LeaseID)
		}
	})
}

// InHand implements [Leases].
func (h *Hands) InHand(named string, fits func(leaseclient.Identity) bool) []leaseclient.Ref {
	h.mu.Lock()
	defer h.mu.Unlock()
	refs := make([]leaseclient.Ref, 0, len(h.held))
	for _, e := range h.held {
		if fits(e.ref.Identity) && (named == "" || named == e.ref.LeaseID) {
			refs = append(refs, e.ref)
		}
	}
	slices.SortFunc(refs, func(a, b leaseclient.Ref) int { return strings.Compare(a.LeaseID, b.LeaseID) })
	return refs
}
