package acquire

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// slowConflicts is a store in which every lock is busy, and each reply takes a second.
type slowConflicts struct {
	Store
	inFlight atomic.Int64
}

func (s *slowConflicts) Acquire(context.Context, leaseclient.AcquireRequest) (*leaseclient.Acquired, error) {
	s.inFlight.Add(1)
	defer s.inFlight.Add(-1)
	time.Sleep(time.Second) // virtual time
	return nil, &leaseclient.Error{Code: leaseclient.CodeConflict}
}

func TestOnlyRepeatedRequestsWaitForASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers = 2 * maxPolls
		store := &slowConflicts{}
		q := New(Options{Store: store, Deadline: 5 * time.Second, MaxWaiters: callers})
		ctx, giveUp := context.WithCancel(t.Context())
		var waiting sync.WaitGroup
		defer waiting.Wait()
		defer giveUp()

		for n := range callers {
			r := (&fixture{}).request()
			r.Identity, r.Wait = fencetest.Ref(fmt.Sprint(n), 0).Identity, time.Minute
			waiting.Go(func() {
				_, err := q.Acquire(ctx, r)
				assert.Equal(t, leaseclient.CodeConflict, leaseclient.CodeOf(err))
			})
		}
		synctest.Wait()
		assert.EqualValues(t, callers, store.inFlight.Load(), "first requests")

		time.Sleep(1500 * time.Millisecond)
		assert.EqualValues(t, maxPolls, store.inFlight.Load(), "repeated requests")
	})
}
