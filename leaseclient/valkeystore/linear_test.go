package valkeystore

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// What a history consists of: an operation, the lease that it presents, and what
// came of it.
type (
	linearOp struct {
		op    string
		lease leaseclient.Lease
	}
	linearResult struct {
		code  leaseclient.Code
		lease leaseclient.Lease
	}
	// linearState is a lock as the contract has it: the lease in force, if any,
	// and the highest token that was ever given out.
	linearState struct {
		holder string
		token  uint64
	}
)

// lockModel is the contract's state machine for one lock.
var lockModel = porcupine.Model{
	Init: func() any { return linearState{} },
	Step: func(state, input, output any) (bool, any) {
		s, in, out := state.(linearState), input.(linearOp), output.(linearResult)
		mine := s.holder != "" && s.holder == in.lease.LeaseID
		switch in.op {
		case "acquire":
			if out.code == leaseclient.CodeConflict {
				return s.holder != "", s
			}
			return out.code == "" && s.holder == "" && out.lease.Token == s.token+1, linearState{out.lease.LeaseID, out.lease.Token}
		case "renew", "begin":
			if out.code == leaseclient.CodeLost {
				return !mine, s
			}
			return out.code == "" && mine, s
		case "release", "revoke", "expire":
			if out.code == leaseclient.CodeLost {
				return !mine, s
			}
			return out.code == "" && mine, linearState{token: s.token}
		}
		return false, s
	},
	DescribeOperation: func(input, output any) string {
		in, out := input.(linearOp), output.(linearResult)
		return fmt.Sprintf("%s %d -> %q %d", in.op, in.lease.Token, out.code, out.lease.Token)
	},
}

// expireScript moves the end of one lease into the past, as time would.
const expireScript = `
if redis.call('HGET', KEYS[1], 'lease_id') ~= ARGV[1] then return 0 end
if tonumber(redis.call('HGET', KEYS[1], 'expires_at')) <= tonumber(redis.call('TIME')[1]) * 1000 then return 0 end
for _, name in ipairs({'acquired_at', 'renewed_at', 'expires_at'}) do
  redis.call('HINCRBY', KEYS[1], name, -7200000)
end
return 1`

// history makes operations on one lock from several clients at once, while their
// link is cut again and again, and returns what they saw.
func (f *fixture) history(t *testing.T, lock string, clients []*Store, ops int, seed uint64) []porcupine.Operation {
	t.Helper()
	id := testIdentity(lock)
	clock := leaseclient.SystemClock()
	var mu sync.Mutex
	var out []porcupine.Operation
	// What the clients present: any lease of the lock, so stale ones too.
	known := []leaseclient.Lease{f.phantom(id)}
	var wg sync.WaitGroup
	for n, s := range clients {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(n)))
			for range ops {
				mu.Lock()
				l := known[len(known)-1]
				if random.IntN(4) == 0 {
					l = known[random.IntN(len(known))]
				}
				mu.Unlock()
				in := linearOp{lease: l}
				var run func() (leaseclient.Lease, error)
				call := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Minute)}
				switch p := random.IntN(20); {
				case p < 7:
					in.op = "acquire"
					r := acquireRequest(id, fmt.Sprint("client", n))
					r.Call = call
					run = func() (leaseclient.Lease, error) {
						a, err := s.Acquire(t.Context(), r)
						if err != nil {
							return leaseclient.Lease{}, err
						}
						return a.Lease, nil
					}
				case p < 11:
					in.op = "renew"
					r := renewRequest(l)
					r.Call = call
					run = func() (leaseclient.Lease, error) { _, err := s.Renew(t.Context(), r); return l, err }
				case p < 14:
					in.op = "begin"
					name := leaseclient.NewID("x")
					run = func() (leaseclient.Lease, error) {
						_, err := s.Begin(t.Context(), beginRequest(l, commit(name)))
						// One whose answer was lost may be in the log, and a successor
						// waits for it.
						ended := s.End(t.Context(), l.LockKey, "", []leaseclient.Ending{{ID: "commit_" + name, Outcome: leaseclient.OutcomeConfirmed}})
						if c := leaseclient.CodeOf(err); ended != nil && (c == "" || c == leaseclient.CodeLost) {
							err = ended
						}
						return l, err
					}
				case p < 17:
					in.op = "release"
					r := releaseRequest(l)
					r.Call = call
					run = func() (leaseclient.Lease, error) { _, err := s.Release(t.Context(), r); return l, err }
				case p < 19:
					in.op = "revoke"
					r := invalidateRequest(l, leaseclient.StateRevoked)
					r.Call = call
					run = func() (leaseclient.Lease, error) { _, err := s.Invalidate(t.Context(), r); return l, err }
				default:
					in.op = "expire"
					run = func() (leaseclient.Lease, error) {
						n, err := f.admin.Do(t.Context(), f.admin.B().Eval().Script(expireScript).Numkeys(1).Key(f.key(t, "lease", id)).Arg(l.LeaseID).Build()).AsInt64()
						if err == nil && n == 0 {
							err = &leaseclient.Error{Code: leaseclient.CodeLost, Op: "expire"}
						}
						return l, err
					}
				}
				o := porcupine.Operation{ClientId: n, Input: in, Call: int64(clock.Boot())}
				lease, err := resolve(t.Context(), run)
				o.Return = int64(clock.Boot())
				if err != nil && leaseclient.CodeOf(err) != leaseclient.CodeConflict && leaseclient.CodeOf(err) != leaseclient.CodeLost {
					t.Errorf("%s fails, and not with a conflict or a loss: %v", in.op, err)
					return
				}
				o.Output = linearResult{leaseclient.CodeOf(err), lease}
				mu.Lock()
				out = append(out, o)
				if in.op == "acquire" && err == nil {
					known = append(known, lease)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return out
}

// phantom is a lease that nobody ever had.
func (f *fixture) phantom(id leaseclient.Identity) leaseclient.Lease {
	return leaseclient.Lease{
		Identity: id, LockKey: id.LockKey(), LeaseID: newLeaseID(0, id.LockKey()), Owner: owner("nobody"), Token: 1,
		ExpiresAt: leaseclient.StoreTime(time.Now().Add(time.Hour).UnixMilli()), ExecutionID: "execution_1", TraceID: "trace_1",
	}
}

// resolve repeats a request, under its id, until it is known what came of it.
// The whole time counts as the operation's.
func resolve(ctx context.Context, run func() (leaseclient.Lease, error)) (leaseclient.Lease, error) {
	for {
		l, err := run()
		switch leaseclient.CodeOf(err) {
		case leaseclient.CodeUnavailable, leaseclient.CodeOutcomeUnknown:
			if ctx.Err() != nil {
				return l, err
			}
		default:
			return l, err
		}
	}
}

func TestHistoriesAreLinearizable(t *testing.T) {
	t.Parallel()
	total := 2000
	if os.Getenv("FENCERIDER_TEST_LONG") != "" {
		total = 100_000
	}
	const perLock, clientCount = 200, 4
	seed := leasetest.Seed(t)
	links := make([]*leasetest.Link, clientCount)
	f := newFixture(t)
	clients := make([]*Store, clientCount)
	for i := range clients {
		var via func(*Options)
		links[i], via = throughLink(t)
		clients[i] = f.newSecondStore(t, via)
	}
	// Somebody cuts links, or loses answers, all the time.
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		random := rand.New(rand.NewPCG(seed, clientCount))
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			l := links[random.IntN(len(links))]
			switch random.IntN(6) {
			case 0:
				l.Cut()
			case 1:
				l.DropReplies(true)
			default:
				l.DropReplies(false)
			}
		}
	})
	ops, seen := 0, map[string]int{}
	for n := 0; ops < total && !t.Failed(); n++ {
		h := f.history(t, "lock"+strconv.Itoa(n), clients, perLock/clientCount, seed+uint64(n))
		if got := porcupine.CheckOperationsTimeout(lockModel, h, time.Minute); got != porcupine.Ok {
			for _, o := range h {
				t.Logf("%d [%d %d] %s", o.ClientId, o.Call, o.Return, lockModel.DescribeOperation(o.Input, o.Output))
			}
			t.Fatalf("lock %d: history is %s", n, got)
		}
		for _, o := range h {
			seen[o.Input.(linearOp).op+" "+string(o.Output.(linearResult).code)]++
		}
		ops += len(h)
	}
	stop()
	wg.Wait()
	t.Logf("%d operations: %v", ops, seen)
	for _, want := range []string{
		"acquire ", "acquire lease_conflict", "renew ", "renew lease_lost", "begin ", "begin lease_lost", "release ", "release lease_lost",
		"revoke ", "revoke lease_lost", "expire ", "expire lease_lost",
	} {
		if seen[want] == 0 {
			t.Errorf("%q never happened", want)
		}
	}
}

// A checker that finds nothing proves nothing unless it finds what is there.
func TestLockModelDetectsInjectedBugs(t *testing.T) {
	t.Parallel()
	one, two := leaseclient.Lease{LeaseID: "lease_1", Token: 1}, leaseclient.Lease{LeaseID: "lease_2", Token: 2}
	same := leaseclient.Lease{LeaseID: "lease_2", Token: 1}
	step := func(op string, presents leaseclient.Lease, code leaseclient.Code, got leaseclient.Lease) porcupine.Operation {
		return porcupine.Operation{Input: linearOp{op, presents}, Output: linearResult{code, got}}
	}
	none := leaseclient.Lease{}
	for name, h := range map[string][]porcupine.Operation{
		"two holders":              {step("acquire", none, "", one), step("acquire", none, "", two)},
		"token twice":              {step("acquire", none, "", one), step("release", one, "", one), step("acquire", none, "", same)},
		"token skipped":            {step("acquire", none, "", two)},
		"conflict without holder":  {step("acquire", none, leaseclient.CodeConflict, none)},
		"renewed after its end":    {step("acquire", none, "", one), step("expire", one, "", one), step("renew", one, "", one)},
		"commit of former holder":  {step("acquire", none, "", one), step("revoke", one, "", one), step("acquire", none, "", two), step("begin", one, "", one)},
		"lost while held":          {step("acquire", none, "", one), step("renew", one, leaseclient.CodeLost, one)},
		"stale release took place": {step("acquire", none, "", one), step("expire", one, "", one), step("acquire", none, "", two), step("release", one, "", one)},
	} {
		for i := range h {
			h[i].Call, h[i].Return = int64(2*i), int64(2*i+1)
		}
		if porcupine.CheckOperations(lockModel, h) {
			t.Errorf("%s: not found", name)
		}
		if !porcupine.CheckOperations(lockModel, h[:len(h)-1]) {
			t.Errorf("%s: found before it is there", name)
		}
	}
}
