package harness

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// SharedLockWorld is a world whose sidecars share their locks with StarIntel.
type SharedLockWorld struct {
	*World
	StarIntel leasetest.StarIntel
	// Setting makes a sidecar share its locks.
	Setting string
}

// NewSharedLockWorld creates a [SharedLockWorld]. The namespace was made by a build that may not know the setting.
func NewSharedLockWorld(t testing.TB, build string) *SharedLockWorld {
	t.Helper()
	w := NewWorldWithBuild(t, build)
	star := leasetest.StarIntel{Client: w.Admin, Prefix: leasetest.StarIntelPrefix}
	u, err := url.Parse(star.User(t, "deploy/valkey/users-starintel.acl", w.Valkey.String()))
	require.NoError(t, err)
	w.Valkey = u
	return &SharedLockWorld{World: w, StarIntel: star, Setting: "FENCERIDER_STARINTEL_PREFIX=" + star.Prefix}
}

// TargetOfStarIntel is the identity of a target document.
func TargetOfStarIntel(t testing.TB, document string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "starintel-target", TargetID: document, ActorName: "bbp"}.Normalize()
	require.NoError(t, err)
	return id
}

// Identity names a target of this test alone: StarIntel's keys are outside the namespaces.
func (w *SharedLockWorld) Identity(target string) leaseclient.Identity {
	w.T.Helper()
	id, err := leaseclient.Identity{TenantID: "tenant", ProgramID: "program", TargetNamespace: "ns", TargetID: w.Namespace + "-" + target, ActorName: "actor"}.Normalize()
	require.NoError(w.T, err)
	return id
}

// Grant has StarIntel take a target.
func (w *SharedLockWorld) Grant(id leaseclient.Identity, ttl time.Duration) *leasetest.StarIntelLease {
	w.T.Helper()
	l, err := w.StarIntel.Acquire(w.T.Context(), id, "prn_star", ttl)
	require.NoError(w.T, err, "StarIntel acquires")
	return l
}

// EndLease has StarIntel end a lease.
func (w *SharedLockWorld) EndLease(l *leasetest.StarIntelLease) {
	w.T.Helper()
	if gone, err := w.StarIntel.End(w.T.Context(), l); err != nil || !gone {
		w.T.Fatalf("StarIntel ends its lease: %v %v", gone, err)
	}
}

// StarIntelHolder reads who has a target at StarIntel.
func (w *SharedLockWorld) StarIntelHolder(id leaseclient.Identity) *leasetest.StarIntelLease {
	w.T.Helper()
	l, err := w.StarIntel.Lease(w.T.Context(), id)
	require.NoError(w.T, err)
	return l
}

// StartServerSidecar starts the sidecar of a server whose writes name leases of StarIntel.
func (w *SharedLockWorld) StartServerSidecar(settings ...string) *Sidecar {
	w.T.Helper()
	w.WithPolicy("borrow.yaml")
	s := w.Start("guarded", settings...)
	s.WaitReady()
	return s
}

// StartActor starts a sidecar with the policy that is shipped for one lock, and an actor that takes its
// jobs from a queue and publishes results to an exchange of its own.
func (w *SharedLockWorld) StartActor(jobs, documents string) (*Sidecar, *Worker, <-chan amqp091.Delivery) {
	w.T.Helper()
	return w.StartActorWithPolicy("deploy/policies/starintel-one-lock.yaml", jobs, documents)
}

// StartActorWithPolicy is startActor with any shipped policy.
func (w *SharedLockWorld) StartActorWithPolicy(policy, jobs, documents string) (*Sidecar, *Worker, <-chan amqp091.Delivery) {
	w.T.Helper()
	shipped, err := os.ReadFile(policy)
	require.NoError(w.T, err)
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	MustWrite(w.T, w.Policy, strings.ReplaceAll(string(shipped), "exchange: documents", "exchange: "+documents))
	_, err = w.Channel.QueueDeclare(jobs, true, false, false, false, nil)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(jobs, false, false, false) })
	require.NoError(w.T, w.Channel.ExchangeDeclare(documents, "topic", true, false, false, false, nil))
	w.T.Cleanup(func() { _ = w.Channel.ExchangeDelete(documents, false, false) })
	require.NoError(w.T, w.Channel.QueueBind(w.Queue, "documents.ingest.#", documents, false, nil))
	s := w.Start("guarded", w.Setting)
	s.WaitReady()
	k := s.Worker()
	deliveries, err := k.Channel.Consume(jobs, "", false, false, false, false, nil)
	require.NoError(w.T, err)
	return s, k, deliveries
}

// Dispatch sends a target to an actor, with the lease that StarIntel holds for it, if any.
func (w *SharedLockWorld) Dispatch(jobs, target string, l *leasetest.StarIntelLease) {
	w.T.Helper()
	extensions := "{}"
	if l != nil {
		extensions = fmt.Sprintf(`{"target_lease_id":%q,"target_fencing_token":%d}`, l.LeaseID, l.Token)
	}
	body := fmt.Sprintf(`{"_id":%q,"dtype":"target","extensions":%s}`, target, extensions)
	require.NoError(w.T, w.Channel.PublishWithContext(w.T.Context(), "", jobs, true, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent}))
}

// PublishResult publishes what an actor has found.
func (w *SharedLockWorld) PublishResult(k *Worker, target string) {
	w.T.Helper()
	if !w.ResultConfirmed(k, target) {
		w.T.Fatalf("the result of %s was not taken", target)
	}
}

// ResultConfirmed publishes a result, and reports whether it was confirmed.
func (w *SharedLockWorld) ResultConfirmed(k *Worker, target string) bool {
	w.T.Helper()
	body := fmt.Sprintf(`{"dtype":"domain","extensions":{"star_server":{"parent_id":%q}}}`, target)
	d, err := k.Channel.PublishWithDeferredConfirmWithContext(w.T.Context(), w.Queue+"-documents", "documents.ingest.domain", true, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent})
	require.NoError(w.T, err)
	return d.Wait()
}
