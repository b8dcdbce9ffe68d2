package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// startActor starts a sidecar with the policy that is shipped for one lock, and an actor that takes its
// jobs from a queue and publishes results to an exchange of its own.
func (w *sharedLockWorld) startActor(jobs, documents string) (*harness.Sidecar, *harness.Worker, <-chan amqp091.Delivery) {
	w.T.Helper()
	return w.startActorWithPolicy("deploy/policies/starintel-one-lock.yaml", jobs, documents)
}

// startActorWithPolicy is startActor with any shipped policy.
func (w *sharedLockWorld) startActorWithPolicy(policy, jobs, documents string) (*harness.Sidecar, *harness.Worker, <-chan amqp091.Delivery) {
	w.T.Helper()
	shipped, err := os.ReadFile(policy)
	require.NoError(w.T, err)
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	harness.MustWrite(w.T, w.Policy, strings.ReplaceAll(string(shipped), "exchange: documents", "exchange: "+documents))
	_, err = w.Channel.QueueDeclare(jobs, true, false, false, false, nil)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(jobs, false, false, false) })
	require.NoError(w.T, w.Channel.ExchangeDeclare(documents, "topic", true, false, false, false, nil))
	w.T.Cleanup(func() { _ = w.Channel.ExchangeDelete(documents, false, false) })
	require.NoError(w.T, w.Channel.QueueBind(w.Queue, "documents.ingest.#", documents, false, nil))
	s := w.Start("guarded", w.setting)
	s.WaitReady()
	k := s.Worker()
	deliveries, err := k.Channel.Consume(jobs, "", false, false, false, false, nil)
	require.NoError(w.T, err)
	return s, k, deliveries
}

// dispatch sends a target to an actor, with the lease that StarIntel holds for it, if any.
func (w *sharedLockWorld) dispatch(jobs, target string, l *leasetest.StarIntelLease) {
	w.T.Helper()
	extensions := "{}"
	if l != nil {
		extensions = fmt.Sprintf(`{"target_lease_id":%q,"target_fencing_token":%d}`, l.LeaseID, l.Token)
	}
	body := fmt.Sprintf(`{"_id":%q,"dtype":"target","extensions":%s}`, target, extensions)
	require.NoError(w.T, w.Channel.PublishWithContext(w.T.Context(), "", jobs, true, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent}))
}

// nextJob waits for the next job of an actor.
func nextJob(t testing.TB, deliveries <-chan amqp091.Delivery) amqp091.Delivery {
	t.Helper()
	select {
	case d := <-deliveries:
		return d
	case <-time.After(40 * time.Second):
		t.Fatal("no job")
		return amqp091.Delivery{}
	}
}

// targetOfStarIntel is the identity of a target document.
func targetOfStarIntel(t testing.TB, document string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "starintel-target", TargetID: document, ActorName: "bbp"}.Normalize()
	require.NoError(t, err)
	return id
}

// TestJobWaitsWhileStarIntelHoldsItsKey until the target is free.
func TestJobWaitsWhileStarIntelHoldsItsKey(t *testing.T) {
	t.Parallel()
	w := newSharedLockWorld(t, "guarded")
	jobs := "bbp." + w.Queue
	_, k, deliveries := w.startActor(jobs, w.Queue+"-documents")
	free, busy := w.Namespace+":free", w.Namespace+":busy"
	held := w.grant(targetOfStarIntel(t, busy), time.Minute)
	w.dispatch(jobs, free, nil)
	w.dispatch(jobs, busy, nil)
	require.NoError(t, nextJob(t, deliveries).Ack(false))
	noJob(t, deliveries, "while StarIntel has its target")
	w.endLease(held)
	d := nextJob(t, deliveries)
	if f := w.starIntelHolder(*held.Identity); f == nil || f.Token != held.Token+1 {
		t.Errorf("while the actor works StarIntel sees %+v", f)
	}
	if _, err := w.star.Acquire(t.Context(), *held.Identity, "prn_star", time.Minute); !errors.Is(err, leasetest.ErrHeld) {
		t.Errorf("StarIntel takes the target from the actor: %v", err)
	}
	w.publishResult(k, busy)
	require.NoError(t, d.Ack(false))
	leasetest.Eventually(t, "StarIntel gets the target again", func() bool {
		_, err := w.star.Acquire(t.Context(), *held.Identity, "prn_star", time.Minute)
		return err == nil
	})
	if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != held.Token+1 {
		t.Errorf("results: %s", harness.Bodies(ms))
	}
}

// publishResult publishes what an actor has found.
func (w *sharedLockWorld) publishResult(k *harness.Worker, target string) {
	w.T.Helper()
	if !w.resultConfirmed(k, target) {
		w.T.Fatalf("the result of %s was not taken", target)
	}
}

// resultConfirmed publishes a result, and reports whether it was confirmed.
func (w *sharedLockWorld) resultConfirmed(k *harness.Worker, target string) bool {
	w.T.Helper()
	body := fmt.Sprintf(`{"dtype":"domain","extensions":{"star_server":{"parent_id":%q}}}`, target)
	d, err := k.Channel.PublishWithDeferredConfirmWithContext(w.T.Context(), w.Queue+"-documents", "documents.ingest.domain", true, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent})
	require.NoError(w.T, err)
	return d.Wait()
}

// TestActorWorksUnderTheLeaseThatCameWithItsTarget, unchanged: StarIntel holds the target while it
// sends it, and the job does not wait for that lease. Its results carry the lease's token, and the
// acknowledgement ends the lease on both sides. A lease that is over, or was never there, is no matter.
func TestActorWorksUnderTheLeaseThatCameWithItsTarget(t *testing.T) {
	t.Parallel()
	w := newSharedLockWorld(t, "guarded")
	jobs := "bbp." + w.Queue
	_, k, deliveries := w.startActor(jobs, w.Queue+"-documents")
	one, two := w.Namespace+":one", w.Namespace+":two"
	for range 2 {
		l := w.grant(targetOfStarIntel(t, one), time.Minute)
		w.dispatch(jobs, one, l)
		d := nextJob(t, deliveries)
		if f := w.starIntelHolder(*l.Identity); f == nil || f.LeaseID != l.LeaseID {
			t.Errorf("while the actor works StarIntel has %+v", f)
		}
		w.publishResult(k, one)
		require.NoError(t, d.Ack(false))
		if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != l.Token || ms[0].Headers["x-fence-lease-id"] != l.LeaseID {
			t.Errorf("results under the lease %+v: %s", l, harness.Bodies(ms))
		}
		leasetest.Eventually(t, "the target is free again", func() bool { return w.starIntelHolder(*l.Identity) == nil })
	}
	l := w.grant(targetOfStarIntel(t, two), time.Minute)
	w.endLease(l)
	w.dispatch(jobs, two, l)
	d := nextJob(t, deliveries)
	w.publishResult(k, two)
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
	w := newSharedLockWorld(t, "guarded")
	jobs, name := "bbp."+w.Queue, w.Namespace+":one"
	l := w.grant(targetOfStarIntel(t, name), time.Hour)
	paused, first, deliveries := w.startActor(jobs+"-first", w.Queue+"-documents")
	_, second, copies := w.startActor(jobs, w.Queue+"-documents")
	w.dispatch(jobs+"-first", name, l)
	nextJob(t, deliveries)
	w.publishResult(first, name)
	w.dispatch(jobs, name, l)
	noJob(t, copies, "while another replica has adopted its lease")
	paused.Signal(syscall.SIGSTOP)
	nextJob(t, copies)
	w.publishResult(second, name)
	paused.Signal(syscall.SIGCONT)
	if w.resultConfirmed(first, name) {
		t.Error("the late result was confirmed")
	}
	w.publishResult(second, name)
	if ms := w.DrainQueue(); len(ms) != 3 || harness.Token(ms[0]) != l.Token || harness.Token(ms[1]) != l.Token+1 || harness.Token(ms[2]) != l.Token+1 {
		t.Errorf("results: %s", harness.Bodies(ms))
	}
}

func TestRevocationAtStarIntelPausesTheJob(t *testing.T) {
	t.Parallel()
	w := newSharedLockWorld(t, "guarded")
	jobs := "bbp." + w.Queue
	_, k, deliveries := w.startActor(jobs, w.Queue+"-documents")
	own, adopted := w.Namespace+":own", w.Namespace+":adopted"
	for name, l := range map[string]*leasetest.StarIntelLease{own: nil, adopted: w.grant(targetOfStarIntel(t, adopted), time.Hour)} {
		w.dispatch(jobs, name, l)
		d := nextJob(t, deliveries)
		w.endLease(w.starIntelHolder(targetOfStarIntel(t, name)))
		if w.resultConfirmed(k, name) {
			t.Error("a result was confirmed after the revocation")
		}
		require.NoError(t, d.Nack(false, true))
		noJob(t, deliveries, "again after the revocation")
	}
}

// The target's first lease at StarIntel has a token that was given out here.
func TestUnadoptableLeaseIsReplacedOnTheControlSocket(t *testing.T) {
	t.Parallel()
	w := newSharedLockWorld(t, "guarded")
	id := w.identity("one")
	w.StartWithLease("guarded", id.TargetID).Stop()
	l, s := w.grant(id, time.Hour), w.Start("guarded", w.setting)
	s.WaitReady()
	for range 2 {
		r := s.Control("/v1/leases/adopt-starintel", fmt.Sprintf(`{"request_id":"r","target_id":%q,"lease_id":%q,"fencing_token":%d}`, id.TargetID, l.LeaseID, l.Token))
		if r.Code != http.StatusOK {
			t.Fatalf("adopt: %+v", r)
		}
	}
	s.Worker().MustPublish("result")
	if ms := w.DrainQueue(); len(ms) != 1 || harness.Token(ms[0]) != 2 || w.starIntelHolder(id).Token != 2 {
		t.Errorf("results: %s; StarIntel has %+v", harness.Bodies(ms), w.starIntelHolder(id))
	}
}

// TestResultTakesTheActorOfItsJob: a target may name its actor by a URI, while its results name the bare tool.
func TestResultTakesTheActorOfItsJob(t *testing.T) {
	t.Parallel()
	w := newSharedLockWorld(t, "guarded")
	jobs, documents, target := "bbp."+w.Queue, w.Queue+"-documents", w.Namespace+":one"
	_, k, deliveries := w.startActor(jobs, documents)
	job := fmt.Appendf(nil, `{"_id":%q,"data":{"actor":"star://authority/actor/subfinder"}}`, target)
	require.NoError(t, w.Channel.Publish("", jobs, true, false, amqp091.Publishing{Body: job}), "send the target")
	nextJob(t, deliveries)
	result := fmt.Appendf(nil, `{"extensions":{"star_server":{"parent_id":%q,"actor":"subfinder"}}}`, target)
	confirm, err := k.Channel.PublishWithDeferredConfirm(documents, "documents.ingest.domain", true, false, amqp091.Publishing{Body: result})
	require.NoError(t, err, "publish the result")
	require.True(t, confirm.Wait(), "the result must pass under the lease of its job")
}
