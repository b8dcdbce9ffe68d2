package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/starintel/fencerider/leaseclient"
)

// killedAt starts a write and kills the sidecar at a fail point of it.
func (s *sidecar) killedAt(point string, write func()) {
	s.w.t.Helper()
	s.arm(point)
	done := make(chan struct{})
	go func() { defer close(done); write() }()
	s.hit(point)
	s.signal(syscall.SIGKILL)
	<-s.exited
	<-done
}

// member returns a member of a document from CouchDB. The request must have the status want.
func (w *world) member(id, name string, want int) any {
	w.t.Helper()
	return w.direct(http.MethodGet, "/"+id, "", want).json()[name]
}

// TestLeaseTakenUpAgainHasItsOwnWritesFirst kills a sidecar after it has accepted a write and
// before it sends it. The next sidecar takes up the lease. It must finish that write before it
// serves the worker, or the old write could later overwrite a newer one.
func TestLeaseTakenUpAgainHasItsOwnWritesFirst(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
	a := w.holding("guarded", "target", same...)
	a.killedAt("couch.after-begin", func() { _, _ = a.put("doc", `{"v":"old"}`) })
	b := w.holding("guarded", "target", same...)
	doc := w.direct(http.MethodGet, "/doc", "", http.StatusOK).json()
	if doc["v"] != "old" {
		t.Fatalf("the worker reads %v", doc)
	}
	rev, _ := doc["_rev"].(string)
	b.wrote("doc", fmt.Sprintf(`{"v":"new","_rev":%q}`, rev))
	b.stop()
	w.holding("guarded", "target").stop()
	if v := w.member("doc", "v", http.StatusOK); v != "new" {
		t.Errorf("the document is the %v one", v)
	}
}

// TestRepeatedWriteIsToldWhatBecameOfItBeforeTheCrash repeats a write with its Idempotency-Key
// after a crash of the sidecar. The worker gets the outcome of the first one.
func TestRepeatedWriteIsToldWhatBecameOfItBeforeTheCrash(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
	write := func(s *sidecar) (answer, error) {
		r, err := http.NewRequest(http.MethodPut, "http://"+s.couch+"/"+w.db+"/doc", strings.NewReader(`{"v":1}`))
		if err != nil {
			return answer{}, err
		}
		w.credentials(r)
		r.Header.Set("Idempotency-Key", "key")
		return w.send(r)
	}
	a := w.holding("guarded", "target", same...)
	a.killedAt("couch.after-begin", func() { _, _ = write(a) })
	b := w.holding("guarded", "target", same...)
	if r, err := write(b); err != nil || r.code != http.StatusCreated {
		t.Fatalf("%v %+v", err, r)
	}
	if n := w.accepted(target(t, "target")); n != 0 {
		t.Errorf("%d writes are open", n)
	}
}

// TestWriteThatHadLandedIsNotMadeAgain kills a sidecar after CouchDB has stored a write, and before
// the commit is ended. Afterwards nothing in the document's history shows that write, and it must
// still not be repeated.
func TestWriteThatHadLandedIsNotMadeAgain(t *testing.T) {
	t.Parallel()
	for name, erase := range map[string]func(w *world, b *sidecar, rev string) string{
		"many revisions": func(_ *world, b *sidecar, rev string) string {
			for i := range 25 {
				r, err := b.put("doc", fmt.Sprintf(`{"v":%d,"_rev":%q}`, i, rev))
				if err != nil || r.code != http.StatusCreated {
					t.Fatalf("%v %+v", err, r)
				}
				rev, _ = r.json()["rev"].(string)
			}
			return rev
		},
		"no history": func(w *world, _ *sidecar, rev string) string {
			w.direct(http.MethodPut, "/_revs_limit", "1", http.StatusOK)
			return rev
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
			a := w.holding("guarded", "target", same...)
			a.killedAt("couch.after-effect", func() { _, _ = a.put("doc", `{"v":"old"}`) })
			b := w.holding("guarded", "target", same...)
			rev, _ := w.member("doc", "_rev", http.StatusOK).(string)
			rev = erase(w, b, rev)
			if r, err := w.do("http://"+b.couch, http.MethodDelete, "/doc?rev="+rev, ""); err != nil || r.code != http.StatusOK {
				t.Fatalf("%v %+v", err, r)
			}
			b.stop()
			w.holding("guarded", "target").stop()
			w.direct(http.MethodGet, "/doc", "", http.StatusNotFound)
		})
	}
}

// TestAdopterReadsWhatItsDispatcherHadAccepted kills a sidecar, and another one adopts its lease.
// That worker must read the writes that the first sidecar had accepted.
func TestAdopterReadsWhatItsDispatcherHadAccepted(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.holding("guarded", "target", "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_STATE_FILE=off")
	r, err := a.put("doc", `{"done":0}`)
	if err != nil || r.code != http.StatusCreated {
		t.Fatalf("%v %+v", err, r)
	}
	stamp, _ := w.member("doc", "fence", http.StatusOK).(map[string]any)
	expires := a.held()["expires_at"]
	a.killedAt("couch.after-begin", func() { _, _ = a.put("doc", fmt.Sprintf(`{"done":1,"_rev":%q}`, r.json()["rev"])) })
	b := w.start("guarded")
	b.ready()
	envelope := fmt.Sprintf(`{"request_id":%q,"lock_key":%q,"lease_id":%q,"fencing_token":1,"expires_at":%q,"execution_id":%q,"trace_id":%q}`,
		leaseclient.NewID("request"), stamp["lock_key"], stamp["lease_id"], expires, stamp["execution_id"], stamp["trace_id"])
	if r := b.control("/v1/leases/adopt", envelope); r.code != http.StatusOK {
		t.Fatalf("%+v", r)
	}
	if n := w.member("doc", "done", http.StatusOK); n != 1.0 {
		t.Errorf("the adopter reads %v", n)
	}
}

// TestMessagesOfBeforeARestartComeFirst kills a sidecar after it has accepted a message. The next
// sidecar takes up the lease, and that message must come before newer ones.
func TestMessagesOfBeforeARestartComeFirst(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
	a := w.holding("guarded", "target", same...)
	k := a.worker()
	k.confirmed("a0")
	a.killedAt("rabbit.before-send", func() { _, _ = k.publish("a1") })
	b := w.holding("guarded", "target", same...)
	b.worker().confirmed("a2")
	if got := bodies(w.received()); got != "a0/1 a1/1 a2/1" {
		t.Errorf("arrived: %s", got)
	}
}

// TestMessageThatTheStoreHasForgottenArrives restores the lease store to a time before a message
// was accepted, while the connection to the broker breaks. The sidecar still runs and has the
// message, so it must deliver it.
func TestMessageThatTheStoreHasForgottenArrives(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	w := store.world()
	cut, via := link(t, w.amqp)
	a := w.holding("guarded", "target", "FENCERIDER_AMQP_URL="+via, "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_ARRIVAL_BOUND=4s")
	k := a.worker()
	k.confirmed("a0")
	eventually(t, "a0 has left the log", func() bool { return w.accepted(target(t, "target")) == 0 })
	before := store.yesterday()
	// The copy needed a restart of the lease store, which accepts no writes for the arrival bound
	// afterwards.
	a.worker().confirmed("a1")
	cut.TakeRequests("a2")
	if _, err := a.worker().publish("a2"); err != nil {
		t.Fatal(err)
	}
	<-cut.Taken()
	store.backTo(before)
	cut.TakeRequests("")
	cut.Cut()
	seen := ""
	eventually(t, "the message arrives", func() bool {
		for _, m := range w.received() {
			seen += " " + string(m.Body)
		}
		return len(seen) >= len(" a0 a1 a2")
	})
	if seen != " a0 a1 a2" {
		t.Errorf("arrived:%s", seen)
	}
	// New messages come after it.
	eventually(t, "the sidecar goes on", func() bool { return !a.worker().refused("a3") })
}

// TestVersionsFinishWhatEachOtherHasAccepted kills a sidecar of a release after it has accepted a
// repeatable message. A sidecar of this version takes up the lease, finishes the message, and is
// killed in the same way. A sidecar of the release is its successor.
func TestVersionsFinishWhatEachOtherHasAccepted(t *testing.T) {
	t.Parallel()
	for _, release := range releases(t) {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			w := newWorldOf(t, release)
			cut, via := link(t, w.amqp)
			same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_AMQP_URL=" + via}
			// killed ends a sidecar that has accepted a message which does not arrive.
			killed := func(s *sidecar, k *worker, message string) {
				cut.TakeRequests(message)
				if err := k.ch.PublishWithContext(t.Context(), "", w.queue, false, false, repeatable(message)); err != nil {
					t.Fatal(err)
				}
				<-cut.Taken()
				s.signal(syscall.SIGKILL)
				<-s.exited
				cut.TakeRequests("")
			}
			a := w.holding(release, "target", same...)
			k := a.worker()
			k.confirmed("a0")
			killed(a, k, "a1")
			b := w.holding("guarded", "target", same...)
			k = b.worker()
			k.confirmed("b0")
			killed(b, k, "b1")
			w.take(target(t, "target"), leaseclient.StateRevoked)
			w.holding(release, "target").worker().confirmed("c0")
			// One that was confirmed just before the kill may come twice: the store had not heard of it.
			got := strings.Fields(bodies(w.received()))
			if once := slices.Compact(slices.Clone(got)); !slices.Equal(once, []string{"a0/1", "a1/1", "b0/1", "b1/1", "c0/2"}) {
				t.Errorf("arrived: %v", got)
			}
		})
	}
}
