package settle

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestDrainCoversWhatWasAcceptedBeforeItsStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d drains
		at := func(accepted leaseclient.StoreTime) leaseclient.Entry {
			return leaseclient.Entry{LockKey: "lock", AcceptedAt: accepted}
		}
		d.start(at(10), 20, time.Now())
		<-time.After(DrainTime - 1)
		if d.start(at(15), 30, time.Now()); d.elapsed(at(10)) {
			t.Error("the wait is over too early")
		}
		<-time.After(1)
		if !d.elapsed(at(10)) || !d.elapsed(at(20)) {
			t.Error("a second attempt has prolonged the wait")
		}
		if d.elapsed(at(21)) || d.elapsed(leaseclient.Entry{LockKey: "other"}) {
			t.Error("the wait counts for a later message or for another lock")
		}
	})
}

// TestSettlementWaitsForAnEarlierConnectionWithinItsBound uses queues that stay, as those of a dead node do.
func TestSettlementWaitsForAnEarlierConnectionWithinItsBound(t *testing.T) {
	t.Parallel()
	presence, lock := NewPresenceQueue(), leaseclient.NewID("lock")
	for name, tc := range map[string]struct{ stays, named, lock string }{
		"a presence queue":             {presence, presence, lock + "a"},
		"the queue of a settler":       {settleQueuePrefix + lock, "", lock},
		"a connection without a queue": {NewPresenceQueue(), NoPresence, lock + "b"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSetup(t)
			if _, err := s.direct.QueueDeclare(tc.stays, false, false, true, false, nil); err != nil {
				t.Fatal(err)
			}
			e := s.effector
			p := &Message{Raw: []byte{0, 0}, Body: []byte("m"), Metadata: Metadata{Presence: tc.named}}
			p.RoutingKey = s.queue
			var err error
			p.Props, err = wire.ParseProperties(p.Raw)
			require.NoError(t, err)
			entries := []leaseclient.Entry{{Commit: leaseclient.Commit{ID: "c", Effect: EncodePayload("/", p)}, LockKey: "k:" + tc.lock, LeaseID: "l", Token: 5}}
			settle := func() error {
				_, err := e.Settle(t.Context(), entries, fence.NewClaim(leaseclient.SystemClock(), 1<<62))
				return err
			}
			waitsOut := func(when string) {
				if err := settle(); !errors.Is(err, errEarlierConnection) || len(s.received()) > 0 {
					t.Fatalf("settlement has not waited %s: %v", when, err)
				}
				for key, w := range e.drains.byLock {
					e.drains.byLock[key] = drain{w.since.Add(-DrainTime), w.covers}
				}
			}
			waitsOut("at first")
			s.link.SetDown(true)
			if settle() == nil {
				t.Fatal("settled without a broker")
			}
			s.link.SetDown(false)
			waitsOut("after the broker was away")
			if err := settle(); err != nil || len(s.received()) != 1 {
				t.Errorf("after the bound: %v", err)
			}
		})
	}
}
