package operations

import (
	"errors"
	"fmt"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestJobWaitsWhileStarIntelHoldsItsKey until the target is free.
func TestJobWaitsWhileStarIntelHoldsItsKey(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	jobs := "bbp." + w.Queue
	_, k, deliveries := w.StartActor(jobs, w.Queue+"-documents")
	free, busy := w.Namespace+":free", w.Namespace+":busy"
	held := w.Grant(harness.TargetOfStarIntel(t, busy), time.Minute)
	w.Dispatch(jobs, free, nil)
	w.Dispatch(jobs, busy, nil)
	require.NoError(t, harness.NextJob(t, deliveries).Ack(false))
	noJob(t, deliveries, "while StarIntel has its target")
	w.EndLease(held)
	d := harness.NextJob(t, deliveries)
	if f := w.StarIntelHolder(*held.Identity); f == nil || f.Token != held.Token+1 {
		t.Errorf("while the actor works StarIntel sees %+v", f)
	}
	if _, err := w.StarIntel.Acquire(t.Context(), *held.Identity, "prn_star", time.Minute); !errors.Is(err, leasetest.ErrHeld) {
		t.Errorf("StarIntel takes the target from the actor: %v", err)
	}
	w.PublishResult(k, busy)
	require.NoError(t, d.Ack(false))
	leasetest.Eventually(t, "StarIntel gets the target again", func() bool {
		_, err := w.StarIntel.Acquire(t.Context(), *held.Identity, "prn_star", time.Minute)
		return err == nil
	})
	if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != held.Token+1 {
		t.Errorf("results: %s", harness.Bodies(ms))
	}
}

// TestActorWorksUnderTheLeaseThatCameWithItsTarget, unchanged: StarIntel holds the target while it
// sends it, and the job does not wait for that lease. Its results carry the lease's token, and the
// acknowledgement ends the lease on both sides. A lease that is over, or was never there, is no matter.
func TestActorWorksUnderTheLeaseThatCameWithItsTarget(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	jobs := "bbp." + w.Queue
	_, k, deliveries := w.StartActor(jobs, w.Queue+"-documents")
	one, two := w.Namespace+":one", w.Namespace+":two"
	for range 2 {
		l := w.Grant(harness.TargetOfStarIntel(t, one), time.Minute)
		w.Dispatch(jobs, one, l)
		d := harness.NextJob(t, deliveries)
		if f := w.StarIntelHolder(*l.Identity); f == nil || f.LeaseID != l.LeaseID {
			t.Errorf("while the actor works StarIntel has %+v", f)
		}
		w.PublishResult(k, one)
		require.NoError(t, d.Ack(false))
		if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != l.Token || ms[0].Headers["x-fence-lease-id"] != l.LeaseID {
			t.Errorf("results under the lease %+v: %s", l, harness.Bodies(ms))
		}
		leasetest.Eventually(t, "the target is free again", func() bool { return w.StarIntelHolder(*l.Identity) == nil })
	}
	l := w.Grant(harness.TargetOfStarIntel(t, two), time.Minute)
	w.EndLease(l)
	w.Dispatch(jobs, two, l)
	d := harness.NextJob(t, deliveries)
	w.PublishResult(k, two)
	require.NoError(t, d.Ack(false))
	if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != l.Token+1 {
		t.Errorf("results without a lease of StarIntel: %s", harness.Bodies(ms))
	}
}

// noJob expects that an actor gets no job for a second.
func noJob(t testing.TB, deliveries <-chan amqp091.Delivery, while string) {
	t.Helper()
	select {
	case d := <-deliveries:
		t.Fatalf("the job %s came %s", d.Body, while)
	case <-time.After(time.Second):
	}
}

// A message reaches two replicas. The second one waits for the first, and not for the end of StarIntel's lease.
func TestAdoptedLeaseFencesReplicas(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	jobs, name := "bbp."+w.Queue, w.Namespace+":one"
	l := w.Grant(harness.TargetOfStarIntel(t, name), time.Hour)
	paused, first, deliveries := w.StartActor(jobs+"-first", w.Queue+"-documents")
	_, second, copies := w.StartActor(jobs, w.Queue+"-documents")
	w.Dispatch(jobs+"-first", name, l)
	harness.NextJob(t, deliveries)
	w.PublishResult(first, name)
	w.Dispatch(jobs, name, l)
	noJob(t, copies, "while another replica has adopted its lease")
	paused.Signal(syscall.SIGSTOP)
	harness.NextJob(t, copies)
	w.PublishResult(second, name)
	paused.Signal(syscall.SIGCONT)
	if w.ResultConfirmed(first, name) {
		t.Error("the late result was confirmed")
	}
	w.PublishResult(second, name)
	if ms := w.DrainQueue(); len(ms) != 3 || harness.Token(ms[0]) != l.Token || harness.Token(ms[1]) != l.Token+1 || harness.Token(ms[2]) != l.Token+1 {
		t.Errorf("results: %s", harness.Bodies(ms))
	}
}

func TestRevocationAtStarIntelPausesTheJob(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	jobs := "bbp." + w.Queue
	_, k, deliveries := w.StartActor(jobs, w.Queue+"-documents")
	own, adopted := w.Namespace+":own", w.Namespace+":adopted"
	for name, l := range map[string]*leasetest.StarIntelLease{own: nil, adopted: w.Grant(harness.TargetOfStarIntel(t, adopted), time.Hour)} {
		w.Dispatch(jobs, name, l)
		d := harness.NextJob(t, deliveries)
		w.EndLease(w.StarIntelHolder(harness.TargetOfStarIntel(t, name)))
		if w.ResultConfirmed(k, name) {
			t.Error("a result was confirmed after the revocation")
		}
		require.NoError(t, d.Nack(false, true))
		noJob(t, deliveries, "again after the revocation")
	}
}

// The target's first lease at StarIntel has a token that was given out here.
func TestUnadoptableLeaseIsReplacedOnTheControlSocket(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	id := w.Identity("one")
	w.StartWithLease("guarded", id.TargetID).Stop()
	l, s := w.Grant(id, time.Hour), w.Start("guarded", w.Setting)
	s.WaitReady()
	for range 2 {
		r := s.Control("/v1/leases/adopt-starintel", fmt.Sprintf(`{"request_id":"r","target_id":%q,"lease_id":%q,"fencing_token":%d}`, id.TargetID, l.LeaseID, l.Token))
		if r.Code != http.StatusOK {
			t.Fatalf("adopt: %+v", r)
		}
	}
	s.Worker().MustPublish("result")
	if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != 2 || w.StarIntelHolder(id).Token != 2 {
		t.Errorf("results: %s; StarIntel has %+v", harness.Bodies(ms), w.StarIntelHolder(id))
	}
}

// TestResultTakesTheActorOfItsJob: a target may name its actor by a URI, while its results name the bare tool.
func TestResultTakesTheActorOfItsJob(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	jobs, documents, target := "bbp."+w.Queue, w.Queue+"-documents", w.Namespace+":one"
	_, k, deliveries := w.StartActor(jobs, documents)
	job := fmt.Appendf(nil, `{"_id":%q,"data":{"actor":"star://authority/actor/subfinder"}}`, target)
	require.NoError(t, w.Channel.Publish("", jobs, true, false, amqp091.Publishing{Body: job}), "send the target")
	harness.NextJob(t, deliveries)
	result := fmt.Appendf(nil, `{"extensions":{"star_server":{"parent_id":%q,"actor":"subfinder"}}}`, target)
	confirm, err := k.Channel.PublishWithDeferredConfirm(documents, "documents.ingest.domain", true, false, amqp091.Publishing{Body: result})
	require.NoError(t, err, "publish the result")
	require.True(t, confirm.Wait(), "the result must pass under the lease of its job")
}
