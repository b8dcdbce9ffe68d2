package docwrite

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// flightLog records the groups that were sent. Each of them takes some time.
type flightLog struct {
	mu    sync.Mutex
	takes time.Duration
	sizes []int
}

// send is a request of the test.
func (f *flightLog) send(group []*int) {
	f.mu.Lock()
	f.sizes = append(f.sizes, len(group))
	f.mu.Unlock()
	time.Sleep(f.takes) // virtual time
	for _, n := range group {
		*n++
	}
}

func TestCallsThatWaitShareARequest(t *testing.T) {
	for _, c := range []struct {
		name  string
		takes time.Duration
		calls int
		size  int
		sizes []int
		// within is the time until the last call has its answer.
		within time.Duration
	}{
		{"a single call waits for nobody", time.Second, 1, 1, []int{1}, time.Second},
		{"those that wait go together", 10 * time.Millisecond, 12, 1, []int{1, 11}, 20 * time.Millisecond},
		{"nobody waits long for a slow server", time.Second, 12, 1, []int{1, 11}, time.Second + maxShareWait},
		{"a group has a bound", 10 * time.Millisecond, 1 + maxSharedCalls + 5, 1, []int{1, maxSharedCalls, 5}, 30 * time.Millisecond},
		{"so have its bytes", 10 * time.Millisecond, 4, maxSharedBytes/2 + 1, []int{1, 1, 1, 1}, 40 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var s sharedRequests[int]
				f := &flightLog{takes: c.takes}
				answers, start := make([]int, c.calls), time.Now()
				var group sync.WaitGroup
				for i := range answers {
					group.Go(func() { s.Do(shareKey{}, &answers[i], c.size, f.send) })
					synctest.Wait()
				}
				group.Wait()
				if took := time.Since(start); took > c.within {
					t.Errorf("the last answer came after %s, want %s", took, c.within)
				}
				if !slices.Equal(f.sizes, c.sizes) {
					t.Errorf("groups of %v, want %v", f.sizes, c.sizes)
				}
				if slices.ContainsFunc(answers, func(n int) bool { return n != 1 }) {
					t.Errorf("answers: %v", answers)
				}
				if len(s.latest) != 0 {
					t.Error("a group is left")
				}
			})
		})
	}
}

// TestSlowRequestDelaysOneGroup: later calls wait for the next request.
func TestSlowRequestDelaysOneGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s sharedRequests[int]
		var group sync.WaitGroup
		defer group.Wait()
		slow, quick := &flightLog{takes: time.Hour}, &flightLog{takes: time.Millisecond}
		group.Go(func() { s.Do(shareKey{}, new(int), 1, slow.send) })
		synctest.Wait()
		for i, want := range []time.Duration{maxShareWait + time.Millisecond, time.Millisecond} {
			start := time.Now()
			s.Do(shareKey{}, new(int), 1, quick.send)
			if took := time.Since(start); took != want {
				t.Errorf("call %d took %s, want %s", i, took, want)
			}
		}
	})
}
