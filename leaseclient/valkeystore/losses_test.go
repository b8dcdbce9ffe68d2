package valkeystore

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestLostShardFailsReadinessAndRaisesOneAlert(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"single server", "cluster"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			var n *server
			var url string
			probes := 1
			if kind == "cluster" {
				n, url = startCluster(t)
			} else {
				n, probes = startServer(t), 4
				url = n.url()
			}
			var alerts []AlertKind
			s := openStore(t, url, func(o *Options) {
				o.Bound = time.Millisecond
				o.OnAlert = func(a Alert) { alerts = append(alerts, a.Kind) }
			})
			require.ErrorIs(t, s.Ready(t.Context()), leaseclient.ErrNotMade)
			initStore(t, s, 4)
			require.NoError(t, s.Ready(t.Context()))
			require.Empty(t, alerts, "alerts before the loss")

			n.do(t, "DEL", s.keys.marker(2))
			var err error
			for range probes {
				err = s.Ready(t.Context())
			}
			require.ErrorIs(t, err, ErrForgotten)
			require.ErrorIs(t, s.Ready(t.Context()), ErrForgotten, "the next check")
			_, err = s.Acquire(t.Context(), acquireRequest(inShard(t, 2, 4, "a"), "one"))
			require.ErrorIs(t, err, ErrForgotten)
			assert.Equal(t, []AlertKind{AlertForgotten}, alerts)

			recovery, err := s.StartRecovery(t.Context(), 4, 0)
			require.NoError(t, err)
			require.NoError(t, recovery.Finish(t.Context(), 1))
			require.NoError(t, s.Ready(t.Context()), "after the recovery")
			n.do(t, "FLUSHALL")
			require.ErrorIs(t, s.Ready(t.Context()), leaseclient.ErrNotMade)
			assert.Equal(t, []AlertKind{AlertForgotten, AlertForgotten}, alerts, "after FLUSHALL")
		})
	}
}

// loseReservation takes the reservation of the only shard out of the registry.
func (r *registryFixture) loseReservation(t *testing.T) {
	t.Helper()
	none := func(leaseclient.Reservation) (leaseclient.Reservation, error) { return leaseclient.Reservation{}, nil }
	require.NoError(t, r.registry.Reserve(t.Context(), leaseclient.Shard{Of: 1}, none))
}

func TestLostReservationIsWrittenAgainBeforeTheNextRestart(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	r.runOneJob(t, "a")
	// The shard is idle from this restart until the loss.
	restart()
	require.NoError(t, r.RestoreReservations(t.Context()))
	require.NoError(t, r.CheckReservations(t.Context()))
	r.loseReservation(t)
	require.ErrorIs(t, r.CheckReservations(t.Context()), leaseclient.ErrRegistryBehind)
	for range 2 {
		require.NoError(t, r.RestoreReservations(t.Context()))
	}
	require.NoError(t, r.CheckReservations(t.Context()))
	assert.Equal(t, 1, strings.Count(r.alertTexts(AlertRegistryLost), "\n"), "alerts")

	restore := r.backup(t)
	held, last := r.acquirePerJob(t, testIdentity("held")).Lease, r.runOneJob(t, "a")
	restart()
	require.NoError(t, r.write(t, held), "a write after a restart that has lost nothing")
	restore()
	restart()
	assert.Greater(t, r.runOneJob(t, "a").Token, last.Token, "the token after a restart that has lost a job")
	assert.Empty(t, r.alertTexts(AlertForgotten))
}

func TestRestartedStoreDoesNotRestoreALostReservation(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	r.runOneJob(t, "a")
	r.loseReservation(t)
	restart()
	err := r.RestoreReservations(t.Context())
	assert.True(t, errors.Is(err, leaseclient.ErrRegistryBehind) && errors.Is(err, ErrForgotten), "%v", err)
	_, err = r.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	wantCode(t, err, leaseclient.CodeUnavailable)
}
