package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// killedAt starts a write and kills the sidecar at a fail point of it. A commit ends after its response, so
// killedAt first waits for the earlier ones, which a successor would repeat.
func killedAt(s *harness.Sidecar, point string, write func()) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "earlier commits have ended", func() bool { return !s.World.HasUnsettledCommits() })
	s.ArmFailpoint(point)
	done := make(chan struct{})
	go func() { defer close(done); write() }()
	s.WaitForFailpoint(point)
	s.Signal(syscall.SIGKILL)
	<-s.Exited
	<-done
}

// documentField returns a member of a document from CouchDB. The request must have the status want.
func documentField(w *harness.World, id, name string, want int) any {
	w.T.Helper()
	return w.Direct(http.MethodGet, "/"+id, "", want).JSON()[name]
}

// TestResumedLeaseSettlesItsOwnWritesFirst kills a sidecar after it has accepted a write and
// before it sends it. The next sidecar takes up the lease. It must finish that write before it
// serves the worker, or the old write could later overwrite a newer one.
func TestResumedLeaseSettlesItsOwnWritesFirst(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
	a := w.StartWithLease("guarded", "target", same...)

	killedAt(a, "couch.after-begin", func() { _, _ = a.Put("doc", `{"v":"old"}`) })
	b := w.StartWithLease("guarded", "target", same...)

	doc := w.Direct(http.MethodGet, "/doc", "", http.StatusOK).JSON()
	if doc["v"] != "old" {
		t.Fatalf("the worker reads %v", doc)
	}
	rev, _ := doc["_rev"].(string)
	b.MustPut("doc", fmt.Sprintf(`{"v":"new","_rev":%q}`, rev))

	b.Stop()
	w.StartWithLease("guarded", "target").Stop()
	if v := documentField(w, "doc", "v", http.StatusOK); v != "new" {
		t.Errorf("the document is the %v one", v)
	}
}

// TestRepeatedWriteGetsItsOutcomeFromBeforeTheCrash repeats a write with its Idempotency-Key
// after a crash of the sidecar. The worker gets the outcome of the first one.
func TestRepeatedWriteGetsItsOutcomeFromBeforeTheCrash(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
	write := func(s *harness.Sidecar) (harness.Response, error) {
		r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/doc", strings.NewReader(`{"v":1}`))
		if err != nil {
			return harness.Response{}, err
		}
		w.SetCredentials(r)
		r.Header.Set("Idempotency-Key", "key")
		return w.Send(r)
	}

	a := w.StartWithLease("guarded", "target", same...)
	killedAt(a, "couch.after-begin", func() { _, _ = write(a) })
	b := w.StartWithLease("guarded", "target", same...)

	r, err := write(b)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	if n := w.OpenCommitCount(harness.Identity(t, "target")); n != 0 {
		t.Errorf("%d writes are open", n)
	}
}

// TestWriteThatHadLandedIsNotMadeAgain kills a sidecar after CouchDB has stored a write, and before
// the commit is ended. Afterwards nothing in the document's history shows that write, and it must
// still not be repeated.
func TestWriteThatHadLandedIsNotMadeAgain(t *testing.T) {
	t.Parallel()
	for name, erase := range map[string]func(w *harness.World, b *harness.Sidecar, rev string) string{
		"many revisions": func(_ *harness.World, b *harness.Sidecar, rev string) string {
			for i := range 25 {
				r, err := b.Put("doc", fmt.Sprintf(`{"v":%d,"_rev":%q}`, i, rev))
				require.NoError(t, err)
				require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
				rev, _ = r.JSON()["rev"].(string)
			}
			return rev
		},
		"no history": func(w *harness.World, _ *harness.Sidecar, rev string) string {
			w.Direct(http.MethodPut, "/_revs_limit", "1", http.StatusOK)
			return rev
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
			same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
			a := w.StartWithLease("guarded", "target", same...)

			killedAt(a, "couch.after-effect", func() { _, _ = a.Put("doc", `{"v":"old"}`) })
			b := w.StartWithLease("guarded", "target", same...)

			rev, _ := documentField(w, "doc", "_rev", http.StatusOK).(string)
			rev = erase(w, b, rev)
			r, err := w.Do("http://"+b.Couch, http.MethodDelete, "/doc?rev="+rev, "")
			require.NoError(t, err)
			require.Equal(t, http.StatusOK, r.Code, "%+v", r)

			b.Stop()
			w.StartWithLease("guarded", "target").Stop()
			w.Direct(http.MethodGet, "/doc", "", http.StatusNotFound)
		})
	}
}

// TestAdopterReadsWhatItsDispatcherHadAccepted kills a sidecar, and another one adopts its lease.
// That worker must read the writes that the first sidecar had accepted.
func TestAdopterReadsWhatItsDispatcherHadAccepted(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_STATE_FILE=off")
	r, err := a.Put("doc", `{"done":0}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	stamp, _ := documentField(w, "doc", "fence", http.StatusOK).(map[string]any)
	expires := harness.StatusLease(a)["expires_at"]

	killedAt(a, "couch.after-begin", func() { _, _ = a.Put("doc", fmt.Sprintf(`{"done":1,"_rev":%q}`, r.JSON()["rev"])) })
	b := w.Start("guarded")
	b.WaitReady()

	envelope := fmt.Sprintf(`{"request_id":%q,"lock_key":%q,"lease_id":%q,"fencing_token":1,"expires_at":%q,"execution_id":%q,"trace_id":%q}`,
		leaseclient.NewID("request"), stamp["lock_key"], stamp["lease_id"], expires, stamp["execution_id"], stamp["trace_id"])
	if r := b.Control("/v1/leases/adopt", envelope); r.Code != http.StatusOK {
		t.Fatalf("the adoption is answered %+v", r)
	}

	if n := documentField(w, "doc", "done", http.StatusOK); n != 1.0 {
		t.Errorf("the adopter reads %v", n)
	}
}

// TestMessagesFromBeforeARestartArriveFirst kills a sidecar after it has accepted a message. The next
// sidecar takes up the lease, and that message must come before newer ones.
func TestMessagesFromBeforeARestartArriveFirst(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m"}
	a := w.StartWithLease("guarded", "target", same...)
	k := a.Worker()
	k.MustPublish("a0")
	killedAt(a, "rabbit.before-send", func() { _, _ = k.Publish("a1") })
	b := w.StartWithLease("guarded", "target", same...)
	b.Worker().MustPublish("a2")
	if got := harness.Bodies(w.DrainQueue()); got != "a0/1 a1/1 a2/1" {
		t.Errorf("arrived: %s", got)
	}
}

// TestMessageThatTheStoreHasForgottenArrives restores the lease store to a time before a message
// was accepted, while the connection to the broker breaks. The sidecar still runs and has the
// message, so it must deliver it.
func TestMessageThatTheStoreHasForgottenArrives(t *testing.T) {
	t.Parallel()
	store := harness.NewStore(t)
	w := store.World()
	cut, via := harness.Link(t, w.AMQP)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_AMQP_URL="+via, "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_ARRIVAL_BOUND=4s")
	k := a.Worker()
	k.MustPublish("a0")
	leasetest.Eventually(t, "a0 has left the log", func() bool { return w.OpenCommitCount(harness.Identity(t, "target")) == 0 })
	before := store.Backup()
	k.MustPublish("a1")

	// The worker connects first, since a random name in its handshake can contain "a2", too.
	second := a.Worker()
	cut.DropRequests("a2")
	_, err := second.Publish("a2")
	require.NoError(t, err)
	<-cut.DroppedRequests()

	store.Restore(before)
	cut.DropRequests("")
	cut.Cut()

	seen := ""
	leasetest.Eventually(t, "the message arrives", func() bool {
		for _, m := range w.DrainQueue() {
			seen += " " + string(m.Body)
		}
		return len(seen) >= len(" a0 a1 a2")
	})
	if seen != " a0 a1 a2" {
		t.Errorf("arrived:%s", seen)
	}

	// New messages come after it.
	leasetest.Eventually(t, "the sidecar goes on", func() bool { return !a.Worker().PublishFails("a3") })
}

// TestVersionsSettleEachOthersCommits kills a sidecar of a release after it has accepted a
// repeatable message. A sidecar of this version takes up the lease, finishes the message, and is
// killed in the same way. A sidecar of the release is its successor.
func TestVersionsSettleEachOthersCommits(t *testing.T) {
	t.Parallel()
	for _, release := range harness.SupportedReleases(t) {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorldWithBuild(t, release)
			cut, via := harness.Link(t, w.AMQP)
			same := []string{"FENCERIDER_STATE_FILE=" + filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_AMQP_URL=" + via}
			// killed ends a sidecar that has accepted a message which does not arrive.
			killed := func(s *harness.Sidecar, k *harness.Worker, message string) {
				cut.DropRequests(message)
				require.NoError(t, k.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, harness.IdempotentMessage(message)))
				<-cut.DroppedRequests()
				s.Signal(syscall.SIGKILL)
				<-s.Exited
				cut.DropRequests("")
			}

			a := w.StartWithLease(release, "target", same...)
			k := a.Worker()
			k.MustPublish("a0")
			killed(a, k, "a1")

			b := w.StartWithLease("guarded", "target", same...)
			k = b.Worker()
			k.MustPublish("b0")
			killed(b, k, "b1")

			w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
			w.StartWithLease(release, "target").Worker().MustPublish("c0")

			// One that was confirmed just before the kill may come twice: the store had not heard of it.
			got := strings.Fields(harness.Bodies(w.DrainQueue()))
			if once := slices.Compact(slices.Clone(got)); !slices.Equal(once, []string{"a0/1", "a1/1", "b0/1", "b1/1", "c0/2"}) {
				t.Errorf("arrived: %v", got)
			}
		})
	}
}
