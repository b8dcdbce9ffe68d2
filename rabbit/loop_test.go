package rabbit

import (
	"bytes"
	"testing"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestLateConfirmResetsTheConnectionExceptInAnAlarm(t *testing.T) {
	w := newWorld(1, true)
	w.connect(modelPolicies()[0], 1, 0)
	// The model objects to a cut that it does not expect.
	w.cut = true
	s := w.l.session
	late := &session.Message{Accepted: fence.NewAccepted(leaseclient.Commit{}, fence.Stamp{}, stoppedClock{}, 0, "")}
	ch := s.Open(1)
	s.Add(ch, late)
	s.PrepareSend(session.Outbound{Channel: ch, Message: late})

	w.l.onBlocked(true)
	if w.passes(time.Hour); s.BrokerLost() {
		t.Fatal("the connection is cut while the broker reads nothing")
	}
	w.l.onBlocked(false)
	if w.passes(unblockGrace - 1); s.BrokerLost() {
		t.Fatal("the connection is cut before the broker has read what waited")
	}
	if w.passes(1); !s.BrokerLost() {
		t.Error("the connection stays although a confirm is late")
	}
}

func TestPresenceQueueIsDeletedWhenTheStoreIsLost(t *testing.T) {
	w := newWorld(1, true)
	w.connect(modelPolicies()[0], 1, 9)
	w.l.presence = presence{channel: 9, queue: "q", open: true, resolved: true, exists: true}
	w.l.onStoreLost()
	w.l.betweenBatches()
	if got := w.l.outbox.urgent; !bytes.Equal(got, wire.AppendDeleteQueue(nil, 9, "q")) {
		t.Errorf("the broker gets %q", got)
	}
}
