package fence

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// network delays, loses and refuses the Begins on their way to the store.
type network struct {
	leaseclient.CommitLog
	t *testing.T

	mu     sync.Mutex
	random *rand.Rand
	// asked has the attempt that first asked for each commit, and position the commit's place in the log.
	asked    map[string]string
	position map[string]uint64
}

// below returns a random number.
func (n *network) below(limit int) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.random.IntN(limit)
}

// travel is the time of one way through the network.
func (n *network) travel() { advance(time.Duration(1+n.below(3000)) * time.Microsecond) }

// Begin implements [leaseclient.CommitLog].
func (n *network) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	n.mu.Lock()
	for _, cm := range r.Commits {
		if n.asked[cm.ID] = cmp.Or(n.asked[cm.ID], r.Attempt); cm.Once && n.asked[cm.ID] != r.Attempt {
			n.t.Errorf("%s is asked for by two attempts, each time as if for the only time", cm.ID)
		}
	}
	n.mu.Unlock()
	n.travel()
	defer n.travel()
	code := leaseclient.CodeOutcomeUnknown
	switch n.below(12) {
	case 0: // the request does not arrive
	case 1: // the request arrives when nobody waits for it
		time.AfterFunc(time.Duration(n.below(int(bound+time.Second))), func() { _, _ = n.CommitLog.Begin(n.t.Context(), r) })
	case 2: // the answer is lost
		_, _ = n.CommitLog.Begin(ctx, r)
	case 3:
		code = leaseclient.CodeUnavailable
	case 4:
		code = leaseclient.CodeRateLimited
	default:
		begun, err := n.CommitLog.Begin(ctx, r)
		if err != nil {
			return nil, err
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		for i, b := range begun.Commits {
			n.position[r.Commits[i].ID] = b.Seq
		}
		return begun, nil
	}
	return nil, &leaseclient.Error{Code: code, Op: "begin"}
}

// TestLockQueueKeepsItsOrderUnderFaults has each caller begin when the one before it waits in the queue. The
// accepted commits are in the log in the order of their callers, and no other commit stays there.
func TestLockQueueKeepsItsOrderUnderFaults(t *testing.T) {
	accepted, refused := 0, 0
	for seed := range uint64(8) {
		virtual(t, func(t *testing.T, b *fixture) {
			n := &network{CommitLog: b.store, t: t, random: rand.New(rand.NewPCG(seed, 1)), asked: map[string]string{}, position: map[string]uint64{}}
			c, stop := runs(t, Options{Log: n, Clock: b.options.Clock, Bound: bound, SweepInterval: -1})
			defer stop()
			l := b.acquire(t, "one")
			var callers sync.WaitGroup
			var got [30][]*Accepted
			for i := range got {
				callers.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+n.below(10))*time.Second)
					defer cancel()
					got[i], _ = c.Begin(ctx, l.Ref(), publishesOnce(fmt.Sprint("a", i), fmt.Sprint("b", i), fmt.Sprint("c", i))[n.below(3):])
					for _, a := range got[i] {
						c.End(a, leaseclient.OutcomeConfirmed)
					}
				})
				if synctest.Wait(); n.below(2) == 0 {
					n.travel()
				}
			}
			callers.Wait()
			advance(time.Minute) // late requests have arrived, and were withdrawn
			last := uint64(0)
			for _, as := range got {
				if accepted += len(as); len(as) == 0 {
					refused++
				}
				for _, a := range as {
					if n.position[a.Commit.ID] <= last {
						t.Errorf("seed %d: %s has position %d, behind %d", seed, a.Commit.ID, n.position[a.Commit.ID], last)
					}
					last = n.position[a.Commit.ID]
				}
			}
			synctest.Wait()
			if left, err := b.store.LoggedOf(t.Context(), l.LockKey); err != nil || left.Total > 0 || len(c.queues) > 0 {
				t.Errorf("seed %d: %d commits and %d queues are left: %v", seed, left.Total, len(c.queues), err)
			}
		})
	}
	if accepted < 100 || refused < 5 {
		t.Errorf("%d accepted commits and %d refusals are too few to show anything", accepted, refused)
	}
}
