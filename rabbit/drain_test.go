package rabbit

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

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
		<-time.After(drainTime - 1)
		if d.start(at(15), 30, time.Now()); d.over(at(10)) {
			t.Error("the wait is over too early")
		}
		<-time.After(1)
		if !d.over(at(10)) || !d.over(at(20)) {
			t.Error("a second attempt has prolonged the wait")
		}
		if d.over(at(21)) || d.over(leaseclient.Entry{LockKey: "other"}) {
			t.Error("the wait counts for a later message or for another lock")
		}
	})
}

// TestSettlementWaitsForAnEarlierConnectionWithinItsBound uses queues that stay, as those of a dead node do.
func TestSettlementWaitsForAnEarlierConnectionWithinItsBound(t *testing.T) {
	lock, presence := leaseclient.NewID("lock"), newPresenceQueue()
	for name, tc := range map[string]struct{ stays, named string }{
		"a presence queue":             {presence, presence},
		"the queue of a settler":       {settleQueue + lock, ""},
		"a connection without a queue": {newPresenceQueue(), noPresence},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSetup(t)
			if _, err := s.direct.QueueDeclare(tc.stays, false, false, true, false, nil); err != nil {
				t.Fatal(err)
			}
			e, err := NewEffector(EffectorOptions{Upstream: s.server.opts.Upstream})
			if err != nil {
				t.Fatal(err)
			}
			p := &publish{raw: []byte{0, 0}, body: []byte("m"), notes: notes{presence: tc.named}}
			p.RoutingKey = s.queue
			if p.props, err = wire.ParseProperties(p.raw); err != nil {
				t.Fatal(err)
			}
			entries := []leaseclient.Entry{{Commit: leaseclient.Commit{ID: "c", Effect: encodeEffect("/", p)}, LockKey: "k:" + lock, LeaseID: "l", Token: 5}}
			settle := func() error {
				_, err := e.Settle(t.Context(), entries, fence.NewClaim(leaseclient.SystemClock(), 1<<62))
				return err
			}
			waitsOut := func(when string) {
				if err := settle(); !errors.Is(err, errStillThere) || len(s.received()) > 0 {
					t.Fatalf("settlement has not waited %s: %v", when, err)
				}
				for key, w := range e.drains.byLock {
					e.drains.byLock[key] = drain{w.since.Add(-drainTime), w.covers}
				}
			}
			waitsOut("at first")
			s.link.Down(true)
			if settle() == nil {
				t.Fatal("settled without a broker")
			}
			s.link.Down(false)
			waitsOut("after the broker was away")
			if err := settle(); err != nil || len(s.received()) != 1 {
				t.Errorf("after the bound: %v", err)
			}
		})
	}
}
