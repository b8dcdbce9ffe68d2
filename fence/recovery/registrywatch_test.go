package recovery_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
)

func TestRegistryWatchFailsUntilTheReservationsAreRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, results, failures := recovery.NewRegistryWatch(), make(chan error), 0
		restore := func(ctx context.Context) error {
			select {
			case err := <-results:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		go w.Run(t.Context(), restore, func(error) { failures++ })
		next := func(result error) (waited time.Duration) {
			start := time.Now()
			results <- result
			synctest.Wait()
			return time.Since(start)
		}
		assert.Zero(t, next(nil), "the wait at the start")
		assert.Equal(t, time.Minute, next(errStep))
		assert.NoError(t, w.Err(), "while a server is unreachable")
		assert.Equal(t, 5*time.Second, next(nil))
		w.CompareSoon()
		assert.Zero(t, next(leaseclient.ErrRegistryBehind), "the wait after a suspicion")
		next(leaseclient.ErrRegistryBehind)
		next(errStep)
		assert.ErrorIs(t, w.Err(), leaseclient.ErrRegistryBehind)
		next(nil)
		assert.NoError(t, w.Err(), "when they are restored")
		assert.Equal(t, 1, failures, "failures that were told")
	})
}
