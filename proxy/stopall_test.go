package proxy

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestShutdownDoesNotWaitForAServerThatOverrunsItsPhase(t *testing.T) {
	const limit = 10 * time.Second
	errAborted := errors.New("aborted")
	for cleanUp, want := range map[time.Duration]error{abortTimeout / 2: errAborted, time.Minute: context.DeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			s, start := &Sidecar{}, time.Now()
			defer s.group.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			quick := server{stop: func(context.Context) error { return nil }}
			slow := server{stop: func(context.Context) error {
				time.Sleep(limit + cleanUp) // virtual time
				return errAborted
			}}

			err := s.stopAll(ctx, []server{quick, slow})

			require.ErrorIs(t, err, want)
			require.Equal(t, limit+min(cleanUp, abortTimeout), time.Since(start))
		})
	}
}
