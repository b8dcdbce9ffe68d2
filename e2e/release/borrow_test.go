package release

import (
	"fmt"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The last release that knows no borrowers is the actor, and this version the server.
func TestActorOfAnEarlierReleaseBesideABorrower(t *testing.T) {
	t.Parallel()
	const prefix = "FENCERIDER_STARINTEL_PREFIX=" + leasetest.StarIntelPrefix
	w := harness.NewStore(t).WorldOf("223bc272")
	star := leasetest.StarIntel{Client: w.Admin, Prefix: leasetest.StarIntelPrefix}
	w.WithPolicy("borrow.yaml")
	server := w.Start(harness.Present().Build, prefix)
	w.Policy = filepath.Join(t.TempDir(), "actor.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit:
  acks:
    - queue: "*"
      identity: {target_id: "{body.target_id}"}
      acquire: on_delivery
      adopt: {lease_id: "{body.lease_id}", fencing_token: "{body.fencing_token}"}
`)
	actor := w.Start(w.Build, prefix)
	server.Ready()
	actor.Ready()
	jobs, err := actor.Worker().Channel.Consume(w.Queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	grant := func(target string) (l *leasetest.StarIntelLease, naming string) {
		l, err := star.Acquire(t.Context(), harness.Target(t, target), "prn_star", time.Hour)
		require.NoError(t, err)
		return l, fmt.Sprintf(`{"target_id":%q,"lease_id":%q,"fencing_token":%d}`, target, l.LeaseID, l.Token)
	}
	dispatch := func(body string) amqp091.Delivery {
		require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", w.Queue, true, false, amqp091.Publishing{Body: []byte(body)}))
		return harness.Next(t, "the job", jobs)
	}
	wantRefused := func(body string) {
		a, err := server.Put("stale", body)
		require.NoError(t, err)
		assert.Equal(t, "lease_lost", a.Header.Get("Fencerider-Code"), a.Body)
		w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)
	}

	// The actor comes first, and shares its lease with the server.
	l, naming := grant("adopted")
	job := dispatch(naming)
	assert.Equal(t, l.LeaseID, job.Headers["x-fencerider-job-lease"])
	server.Wrote("beside", naming)
	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the lease is released", func() bool {
		held, err := star.Lease(t.Context(), *l.Identity)
		return err == nil && held == nil
	})
	wantRefused(naming)

	// The server comes first. The actor waits for one TTL, and replaces the lease.
	l, naming = grant("borrowed")
	server.Wrote("before", naming)
	job = dispatch(naming)
	assert.Equal(t, fmt.Sprint(l.Token+1), fmt.Sprint(job.Headers["x-fencerider-job-token"]))
	wantRefused(naming)
}
