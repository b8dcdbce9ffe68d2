package proxy

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/control"
)

// undrainedGate holds a shutdown up until the test ends.
type undrainedGate struct {
	gate
	drained <-chan struct{}
}

func (g *undrainedGate) Drain(context.Context) error {
	<-g.drained
	return nil
}

// requestQuit returns a reader that has heard of the shutdown.
func (r *testSidecar) requestQuit(t *testing.T) *reader {
	t.Helper()
	events := r.reader(t)
	code, _ := r.post(t, "/quitquitquit", "")
	require.Equal(t, http.StatusAccepted, code)
	events.next(control.EventShuttingDown)
	return events
}

func TestHeartbeatsContinueDuringSlowShutdown(t *testing.T) {
	t.Parallel()
	slowWorker := start(t, func(o *setup) { o.Child = Child{Exited: t.Context().Done(), GracePeriod: time.Hour} })
	slowWrites := start(t, func(o *setup) { o.Gate = &undrainedGate{drained: t.Context().Done()} })

	for _, events := range []*reader{slowWorker.requestQuit(t), slowWrites.requestQuit(t)} {
		events.next(control.EventHeartbeat)
	}
}

func TestWorkerGetsLeasesUntilItsGraceIsOver(t *testing.T) {
	worker, exit := context.WithCancel(t.Context())
	defer exit()
	r := start(t, func(o *setup) {
		o.Child = Child{Exited: worker.Done(), GracePeriod: time.Hour}
		o.Gate = &undrainedGate{drained: t.Context().Done()}
	})
	r.requestQuit(t)

	leaseID, code := r.connect(t).acquire(`{"target_id":"last"}`)
	require.NotEmpty(t, leaseID, code)
	assert.NotNil(t, r.leases.Keeper(leaseID), "the sidecar renews the lease")

	exit()
	leasetest.Eventually(t, "the shutdown goes on", r.graceOver.Load)
	_, code = r.connect(t).acquire(`{"target_id":"late"}`)
	assert.EqualValues(t, leaseclient.CodeUnavailable, code)
}

func TestWorkerIsNotifiedOfTimeoutDuringGracePeriod(t *testing.T) {
	t.Parallel()
	r := start(t, func(o *setup) {
		o.Child, o.Expiring = Child{Exited: t.Context().Done(), GracePeriod: time.Hour}, time.Minute
	})
	events := r.requestQuit(t)

	leaseID, code := r.connect(t).acquire(`{"target_id":"short","ttl_ms":10000,"maximum_lifetime_ms":10000}`)

	require.NotEmpty(t, leaseID, code)
	assert.Equal(t, leaseID, events.next(control.EventExpiring).Lease.LeaseID)
}
