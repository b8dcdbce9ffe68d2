package fence

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// journal is the commit log of one lock behind a network that delays, loses and refuses, by
// the rules of the real log.
type journal struct {
	scriptedLog
	random *rand.Rand
	// fault is how many of a hundred calls go wrong.
	fault int

	guard sync.Mutex
	// entries are those that were accepted and not withdrawn, in their order.
	entries  []leaseclient.Entry
	outcomes map[string]leaseclient.Outcome
	// behind counts the requests that were accepted while the one before them had no answer,
	// and early those that were refused for it.
	behind, early int
	// along counts the requests that took endings along.
	along int
	// asked are the attempts that first asked for each commit.
	asked map[string]string
	// answered are the attempts whose acceptance the coordinator knows.
	answered map[string]bool
	// wrong is what must not happen.
	wrong []string
}

// below returns a random number.
func (j *journal) below(n int) int {
	j.guard.Lock()
	defer j.guard.Unlock()
	return j.random.IntN(n)
}

// travel is the time of one way through the network.
func (j *journal) travel() { advance(time.Duration(1+j.below(3000)) * time.Microsecond) }

// Begin implements [leaseclient.CommitLog].
func (j *journal) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	sent, unknown := time.Now(), &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin"}
	j.note(r)
	luck := 100
	if j.below(100) < j.fault {
		luck = j.below(5)
	}
	switch luck {
	case 0: // it does not arrive
		j.travel()
		return nil, unknown
	case 1: // it arrives when nobody waits for it any more
		late := time.Duration(j.below(int(time.Until(r.Deadline)) + int(time.Second)))
		time.AfterFunc(late, func() { _, _ = j.accept(r) })
		j.travel()
		return nil, unknown
	case 2:
		j.travel()
		return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
	case 3:
		j.travel()
		return nil, &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "begin"}
	}
	j.travel()
	begun, err := j.accept(r)
	j.travel()
	if luck == 4 || ctx.Err() != nil {
		return nil, unknown
	}
	if begun != nil {
		begun.Sent = time.Since(sent)
		j.guard.Lock()
		j.answered[r.Attempt] = true
		j.guard.Unlock()
	}
	return begun, err
}

// note looks whether a commit that another attempt has asked for is still said to be asked for once:
// the store would not find what became of it then.
func (j *journal) note(r leaseclient.BeginRequest) {
	j.guard.Lock()
	defer j.guard.Unlock()
	for _, cm := range r.Commits {
		if first, known := j.asked[cm.ID]; !known {
			j.asked[cm.ID] = r.Attempt
		} else if cm.Once && first != r.Attempt {
			j.wrong = append(j.wrong, cm.ID+" is asked for by two attempts, each time as if for the only time")
		}
	}
}

// mayBeSent looks whether a commit that its caller may send has only such before it as are not
// withdrawn any more. Were this process to die, a settler would send those after it.
func (j *journal) mayBeSent(id string) {
	j.guard.Lock()
	defer j.guard.Unlock()
	for _, e := range j.entries {
		if e.ID == id {
			return
		}
		if !j.answered[e.Attempt] {
			j.wrong = append(j.wrong, id+" may be sent, and nobody knows of "+e.ID+" before it")
			return
		}
	}
}

// accept is the script.
func (j *journal) accept(r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	j.guard.Lock()
	defer j.guard.Unlock()
	out, fresh := &leaseclient.Begun{Now: leaseclient.StoreTime(time.Now().UnixMilli())}, []leaseclient.Commit(nil)
	for _, cm := range r.Commits {
		b := leaseclient.BegunCommit{AcceptedAt: out.Now, NotAfter: out.Now.Add(DefaultBound), Receipt: "r"}
		i := slices.IndexFunc(j.entries, func(e leaseclient.Entry) bool { return e.ID == cm.ID })
		switch {
		case i < 0:
			fresh = append(fresh, cm)
		case j.outcomes[cm.ID] != "":
			b.Prior, b.Repeated = j.outcomes[cm.ID], true
		case j.entries[i].Attempt != r.Attempt:
			return nil, &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "begin", Err: &leaseclient.InFlightError{}}
		default:
			b.Repeated = true
		}
		out.Commits = append(out.Commits, b)
	}
	if len(fresh) == 0 {
		return out, nil
	}
	if !time.Now().Before(r.Deadline) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin"}
	}
	if r.After != "" {
		n := len(j.entries)
		if n == 0 || j.entries[n-1].Attempt != r.After || j.outcomes[j.entries[n-1].ID] != "" {
			j.early++
			return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
		}
		j.behind++
	}
	for _, cm := range fresh {
		j.entries = append(j.entries, leaseclient.Entry{Commit: cm, Attempt: r.Attempt})
	}
	if out.Ended = len(r.Endings) > 0; out.Ended {
		j.along++
		j.end(r.Endings)
	}
	return out, nil
}

// End implements [leaseclient.CommitLog].
func (j *journal) End(_ context.Context, _, _ string, endings []leaseclient.Ending) error {
	j.travel()
	j.guard.Lock()
	defer j.guard.Unlock()
	j.end(endings)
	return nil
}

// end notes how commits have ended. The journal is locked.
func (j *journal) end(endings []leaseclient.Ending) {
	for _, v := range endings {
		i := slices.IndexFunc(j.entries, func(e leaseclient.Entry) bool { return e.ID == v.ID && e.Attempt == v.Attempt })
		switch {
		case i < 0 && v.Outcome != leaseclient.OutcomeCancelled:
			j.wrong = append(j.wrong, v.ID+" was sent, and the log does not have it")
		case i < 0:
		case v.Outcome == leaseclient.OutcomeCancelled:
			j.entries = slices.Delete(j.entries, i, i+1)
		default:
			j.outcomes[v.ID] = v.Outcome
		}
	}
}

// TestRequestsInFlightKeepTheOrder has callers begin commits under one lease, each when the one
// before it waits in the queue, while the store and the network do what they like. Whatever is
// accepted in the end is in the log in the order of the callers, and nothing else is.
func TestRequestsInFlightKeepTheOrder(t *testing.T) {
	behind, early, refused, along := 0, 0, 0, 0
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			j := &journal{random: rand.New(rand.NewPCG(seed, 1)), fault: int(seed % 4 * 8), outcomes: make(map[string]leaseclient.Outcome), answered: make(map[string]bool), asked: make(map[string]string)}
			c, stop := runs(t, Options{Log: j, Clock: bubbleClock{time.Now()}, SweepInterval: -1})
			var callers sync.WaitGroup
			var guard sync.Mutex
			accepted := make(map[string]int)
			for i := range 60 {
				var ids []string
				for k := range 1 + j.below(2*flightCommits/3) {
					ids = append(ids, fmt.Sprintf("%d.%d", i, k))
				}
				commits := publishesOnce(ids...)
				patience := time.Duration(1+j.below(20)) * time.Second
				callers.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), patience)
					defer cancel()
					as, err := c.Begin(ctx, refOf("k"), commits)
					if err != nil {
						guard.Lock()
						refused++
						guard.Unlock()
						return
					}
					j.mayBeSent(as[0].Commit.ID)
					for _, a := range as {
						c.End(a, leaseclient.OutcomeConfirmed)
						guard.Lock()
						accepted[a.Commit.ID] = i
						guard.Unlock()
					}
				})
				synctest.Wait()
				if j.below(3) == 0 {
					j.travel()
				}
			}
			callers.Wait()
			if err := c.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			advance(time.Minute) // what was still under way has arrived, and was withdrawn
			synctest.Wait()
			last := 0
			for _, e := range j.entries {
				i, ok := accepted[e.ID]
				if !ok || i < last || j.outcomes[e.ID] != leaseclient.OutcomeConfirmed {
					t.Errorf("seed %d: %s is in the log behind one of caller %d, told its caller: %v, outcome %q", seed, e.ID, last, ok, j.outcomes[e.ID])
				}
				last = max(last, i)
			}
			if len(j.entries) != len(accepted) || len(j.wrong) > 0 {
				t.Errorf("seed %d: %d in the log, %d accepted; %v", seed, len(j.entries), len(accepted), j.wrong)
			}
			if len(c.queues) > 0 {
				t.Errorf("seed %d: a queue is left", seed)
			}
			behind, early, along = behind+j.behind, early+j.early, along+j.along
			stop()
		})
		if t.Failed() {
			return
		}
	}
	t.Logf("%d requests were accepted while the one before them had no answer, %d were early, %d refused, %d took endings along", behind, early, refused, along)
	if behind < 50 || early < 25 || refused < 25 || along < 50 {
		t.Error("that is too few to show anything")
	}
}

// positions notes where the store has put each commit.
type positions struct {
	leaseclient.CommitLog
	mu sync.Mutex
	of map[string]uint64
	// behind counts the requests that were accepted while the one before them had no answer.
	behind int
}

// Begin implements [leaseclient.CommitLog].
func (p *positions) Begin(ctx context.Context, r leaseclient.BeginRequest) (*leaseclient.Begun, error) {
	begun, err := p.CommitLog.Begin(ctx, r)
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		for i, b := range begun.Commits {
			p.of[r.Commits[i].ID] = b.Seq
		}
		if r.After != "" {
			p.behind++
		}
	}
	return begun, err
}

// TestRequestsInFlightAtTheRealStore has answers of the store get lost while two requests of a
// lock are under way.
func TestRequestsInFlightAtTheRealStore(t *testing.T) {
	b := newBench(t)
	log := &positions{CommitLog: b.store, of: make(map[string]uint64)}
	r := &recorder{}
	c, stop := runs(t, Options{Log: log, Bound: bound, SweepInterval: -1, Effectors: map[leaseclient.Kind]Effector{leaseclient.KindPublish: r}})
	defer stop()
	l := b.acquire(t, "one")
	q := c.queue(l.LockKey)
	defer c.leave(q)
	joined := func() int {
		q.mu.Lock()
		defer q.mu.Unlock()
		return int(q.joined)
	}
	working, rest := context.WithCancel(t.Context())
	lost := make(chan int)
	go func() {
		n := 0
		for retry.Sleep(working, 100*time.Millisecond) {
			b.link.LoseAnswers(true)
			select {
			case <-b.link.Dropped():
				n++
			case <-working.Done():
			}
			b.link.LoseAnswers(false)
		}
		lost <- n
	}()
	const callers, each = 400, 20
	var accepted [callers]bool
	var group sync.WaitGroup
	for i := range callers {
		var ids []string
		for k := range each {
			ids = append(ids, fmt.Sprintf("c%d.%d", i, k))
		}
		group.Go(func() {
			as, err := c.Begin(t.Context(), l.Ref(), publishes(ids...))
			// Connections that break while they are made refuse a few.
			if code := leaseclient.CodeOf(err); code != "" && code != leaseclient.CodeUnavailable && code != leaseclient.CodeOutcomeUnknown {
				t.Errorf("begin %d: %v", i, err)
			}
			accepted[i] = err == nil
			for _, a := range as {
				c.End(a, leaseclient.OutcomeConfirmed)
			}
		})
		for joined() <= i {
			runtime.Gosched()
		}
	}
	group.Wait()
	rest()
	n := <-lost
	if err := c.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	last, through := uint64(0), 0
	for i, ok := range accepted {
		if !ok {
			continue
		}
		through++
		for k := range each {
			at := log.of[fmt.Sprintf("c%d.%d", i, k)]
			if at <= last {
				t.Fatalf("commit %d of caller %d has position %d, the one before it %d", k, i, at, last)
			}
			last = at
		}
	}
	leasetest.Eventually(t, "nothing is left in the log", func() bool {
		left, err := b.store.LoggedOf(t.Context(), l.LockKey)
		return err == nil && left.Total == 0
	})
	if len(r.settled()) > 0 {
		t.Errorf("%v were settled", r.settled())
	}
	t.Logf("%d answers were lost, %d requests accepted behind one without an answer, %d of %d callers accepted", n, log.behind, through, callers)
	if n == 0 || log.behind == 0 || through < callers/4 {
		t.Error("that is too few to show anything")
	}
}
