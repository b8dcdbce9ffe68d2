package app

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// fakeLoad is a process whose load a test chooses, in virtual time.
type fakeLoad struct {
	mu            sync.Mutex
	used          time.Duration
	hasAll        bool
	hasLargeWrite atomic.Bool
}

func (l *fakeLoad) scaler() *procScaler {
	use := func(all bool) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.hasAll = all
	}
	return &procScaler{
		cpuTime: func() time.Duration {
			l.mu.Lock()
			defer l.mu.Unlock()
			return l.used
		},
		hasLargeWrite: l.hasLargeWrite.Load,
		useOne:        func() { use(false) },
		useAll:        func() { use(true) },
	}
}

// simulate uses a share of a core for some time, and reports whether the process then has all processors.
func (l *fakeLoad) simulate(load float64, d time.Duration) bool {
	for range d / loadEvery {
		synctest.Wait()
		l.mu.Lock()
		l.used += time.Duration(load * float64(loadEvery))
		l.mu.Unlock()
		time.Sleep(loadEvery) // virtual time
	}
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hasAll
}

func TestProcessorsFollowTheLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &fakeLoad{hasAll: true}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		p := l.scaler()
		go p.followLoad(ctx)

		assert.False(t, l.simulate(0, time.Minute), "while idle")
		assert.False(t, l.simulate(0.55, time.Minute), "under a load that one processor carries")
		assert.True(t, l.simulate(0.7, loadEvery), "at the first reading of a burst")
		assert.True(t, l.simulate(0.45, time.Minute), "between the two limits")
		assert.True(t, l.simulate(0.1, scaleDownDelay-loadEvery), "in a short lull")
		assert.True(t, l.simulate(1.5, loadEvery), "in the next burst")
		assert.True(t, l.simulate(0.1, scaleDownDelay-loadEvery), "in another short lull")
		assert.False(t, l.simulate(0.1, loadEvery), "after a calm time")
		l.hasLargeWrite.Store(true)
		assert.True(t, l.simulate(0.1, loadEvery), "beside a large write")
		l.hasLargeWrite.Store(false)
		assert.False(t, l.simulate(0.1, scaleDownDelay), "after that write")
		p.scaleUp()
		assert.True(t, l.simulate(0, 0), "at once for the check of a key")
		assert.False(t, l.simulate(0.1, scaleDownDelay), "after that check")

		stop()

		assert.True(t, l.simulate(0, 0), "at the end")
	})
}

func TestGOMAXPROCSDisablesScaling(t *testing.T) {
	_, withSetting := newProcScaler(func(name string) string { return map[string]string{"GOMAXPROCS": "4"}[name] }, nil)
	_, without := newProcScaler(func(string) string { return "" }, nil)

	assert.False(t, withSetting)
	assert.Equal(t, runtime.NumCPU() > 1, without)
}
