package proxy

import (
	"testing"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// TestReaderLimitIsPerUser: a worker that opens one connection after the other
// does not keep the next one from hearing of its lease.
func TestReaderLimitIsPerUser(t *testing.T) {
	h := newHub(zap.NewNop(), 0, func(func(leaseclient.Identity) bool) control.Event { return newEvent(control.EventSnapshot) }, nil, nil, nil)
	const greedy, modest = 1001, 1002
	for n := range maxReaders {
		if _, ok := h.joinSocket(greedy, nil); !ok {
			t.Fatalf("only %d readers", n)
		}
	}
	if _, ok := h.joinSocket(greedy, nil); ok {
		t.Error("a user has more readers than there are places")
	}
	if _, ok := h.joinSocket(modest, nil); !ok {
		t.Error("another user has no place")
	}
	h.releaseSlot(modest)
	for range maxReaders {
		h.releaseSlot(greedy)
	}
	if len(h.readersByUID) != 0 {
		t.Errorf("places that nobody has: %v", h.readersByUID)
	}
}

func TestReaderLimitFitsLargePool(t *testing.T) {
	h := newHub(zap.NewNop(), 0, func(func(leaseclient.Identity) bool) control.Event { return newEvent(control.EventSnapshot) }, nil, nil, nil)
	const processes, mainProcess, supervisor = 1024, 1, 1
	for n := range processes + mainProcess + supervisor {
		if _, ok := h.joinSocket(1001, nil); !ok {
			t.Fatalf("only %d readers", n)
		}
	}
}
