package bubble

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Under the race detector, this test crashes in a plain bubble of synctest.
func TestManyGoroutinesFireTimersThatAreDue(t *testing.T) {
	Test(t, func(t *testing.T) {
		start := time.Now()

		var callers sync.WaitGroup
		for range 4 {
			callers.Go(func() {
				for range 10_000 {
					fired := make(chan struct{})
					time.AfterFunc(0, func() { close(fired) })
					<-fired
					<-time.After(0)
				}
			})
		}
		callers.Wait()

		require.Zero(t, time.Since(start), "virtual time that has passed")
	})
}

func TestLastBubbleRestoresTheProcessors(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(3))
	enter()
	enter()

	leave()
	require.Equal(t, 1, runtime.GOMAXPROCS(0), "processors while one bubble runs")

	leave()
	require.Equal(t, 3, runtime.GOMAXPROCS(0), "processors after the last bubble")
}
