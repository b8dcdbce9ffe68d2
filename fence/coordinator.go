package fence

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Defaults of [Options].
const (
	// DefaultBound is the arrival bound.
	DefaultBound = 5 * time.Second
	// DefaultSweepInterval is the pause between two rounds of the sweeper.
	DefaultSweepInterval = 5 * time.Second
	// DefaultBeginTimeout bounds a Begin whose context has no end of its own.
	DefaultBeginTimeout = 15 * time.Second
)

// Options configure a [Coordinator].
type Options struct {
	// Log is the store's half of the fence.
	Log leaseclient.CommitLog
	// Effectors finish what was left; a kind without one is left to sidecars
	// that have it.
	Effectors map[leaseclient.Kind]Effector
	// Clock must count suspension; nil means the machine's boot clock.
	Clock leaseclient.Clock
	// Bound is the arrival bound, at most what the store was told; zero means
	// [DefaultBound].
	Bound time.Duration
	// SweepInterval is the pause between two rounds of the sweeper; zero means
	// [DefaultSweepInterval], a negative one switches the sweeper off.
	SweepInterval time.Duration
	// Name is the name of this process as a writer and settler. No other process may
	// ever have had it. Empty means a random one.
	Name string
	// Events are told what happens.
	Events Events
}

// Events are hooks for logs and metrics. Any may be nil; they are called from
// the coordinator's goroutines and must not block.
type Events struct {
	// Begun is told about every Begin: how many commits, with which code (empty
	// when accepted), and how long it took.
	Begun func(n int, code leaseclient.Code, took time.Duration)
	// Ended is told about every commit that left the log through End, and how long
	// it took since its Begin was sent.
	Ended func(kind leaseclient.Kind, outcome leaseclient.Outcome, took time.Duration)
	// Settled is told about every commit that was finished for somebody else,
	// or after Abandon.
	Settled func(e leaseclient.Entry, mode leaseclient.ClaimMode, outcome leaseclient.Outcome)
	// Forgotten is told about every accepted commit that the store has forgotten and that
	// cannot be accepted anew, because its lease is over. Nobody can tell what became of it.
	Forgotten func(cm leaseclient.Commit, ref leaseclient.Ref)
	// Swept is told how many locks of the namespace had unfinished commits in a round
	// of the sweeper that got through.
	Swept func(locks int)
	// Failed is told what the background work could not do; it is tried again.
	Failed func(what string, err error)
}

// Coordinator is the [Gate] of production. It owns the background work of the
// fence: endings on their way, settlements, and the sweeper.
type Coordinator struct {
	opts Options
	name string
	// attempts numbers the requests of this writer.
	attempts    atomic.Uint64
	completions *completionQueue
	waits       lockWaits

	// work is the context of everything in the background; group waits for it.
	work   context.Context
	cancel context.CancelFunc
	group  sync.WaitGroup

	mu     sync.Mutex
	queues map[string]*lockQueue
	closed bool
	// open counts accepted commits that were not given back yet, and idle is
	// closed and renewed when it falls to zero.
	open int
	idle chan struct{}
}

var _ Gate = (*Coordinator)(nil)

// New returns a coordinator. It works at once; [Coordinator.Run] adds the
// sweeper and ends everything.
func New(o Options) (*Coordinator, error) {
	if o.Log == nil {
		return nil, errors.New("fence: options name no commit log")
	}
	if o.Clock == nil {
		o.Clock = leaseclient.SystemClock()
	}
	if o.Bound == 0 {
		o.Bound = DefaultBound
	}
	if o.Bound < 0 {
		return nil, &leaseclient.InvalidError{Field: "arrival_bound", Reason: "negative"}
	}
	if o.SweepInterval == 0 {
		o.SweepInterval = DefaultSweepInterval
	}
	if o.Name == "" {
		o.Name = leaseclient.NewID("writer")
	}
	c := &Coordinator{opts: o, name: o.Name, queues: make(map[string]*lockQueue), idle: make(chan struct{})}
	c.work, c.cancel = context.WithCancel(context.Background())
	c.waits = lockWaits{clock: o.Clock, byLock: make(map[string]*lockWait)}
	c.completions = newCompletionQueue(c)
	return c, nil
}

// Run sweeps until ctx ends, then stops all background work and waits for it.
// Call [Coordinator.Drain] first to let accepted commits finish. What is left
// stays in the log, where others find it.
func (c *Coordinator) Run(ctx context.Context) error {
	sweep(ctx, c)
	c.mu.Lock()
	c.closed = true
	c.cancel()
	c.mu.Unlock()
	c.group.Wait()
	return nil
}

// Drain waits until every accepted commit was given back and has left the log.
func (c *Coordinator) Drain(ctx context.Context) error {
	for {
		c.mu.Lock()
		open, idle := c.open, c.idle
		c.mu.Unlock()
		if open == 0 {
			return c.completions.drain(ctx)
		}
		select {
		case <-idle:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Open returns how many accepted commits were not given back yet.
func (c *Coordinator) Open() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.open
}

// spawn starts background work unless the coordinator has ended, and reports
// whether it did.
func (c *Coordinator) spawn(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.group.Go(f)
	return true
}

// addOpen counts accepted commits.
func (c *Coordinator) addOpen(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open += n
	if c.open == 0 {
		close(c.idle)
		c.idle = make(chan struct{})
	}
}

// failed reports a failure of background work.
func (c *Coordinator) failed(what string, err error) {
	if c.opts.Events.Failed != nil {
		c.opts.Events.Failed(what, err)
	}
}

// End implements [Gate].
func (c *Coordinator) End(a *Accepted, outcome leaseclient.Outcome) {
	if gateOff || a.prior != "" || a.returned.Swap(true) {
		return
	}
	if outcome == leaseclient.OutcomeUnknown {
		a.returned.Store(false)
		c.Abandon(a)
		return
	}
	// The attempt keeps a late repetition of this ending from taking out what a
	// later attempt at the same commit id has put in.
	v := []leaseclient.Ending{{
		ID: a.Commit.ID, Outcome: outcome, Attempt: a.attempt, Receipt: a.receipt, Forget: a.Commit.Once && a.receipt != "",
	}}
	c.completions.add(a.lockKey, v, withdrawal{})
	if outcome != leaseclient.OutcomeCancelled || a.receipt != "" || !c.spawn(func() { c.cancelAgain(a, v) }) {
		c.addOpen(-1)
	}
	if c.opts.Events.Ended != nil {
		c.opts.Events.Ended(a.Commit.Kind, outcome, c.opts.Clock.Boot()-a.begun)
	}
}

// cancelAgain repeats the ending of a cancelled commit when no copy of its Begin can be accepted any
// more. A cancelled id is free: a copy that is still on its way makes an entry that nobody knows of, and
// a settler would send its effect.
func (c *Coordinator) cancelAgain(a *Accepted, v []leaseclient.Ending) {
	defer c.addOpen(-1)
	if retry.Sleep(c.work, a.begun+c.opts.Bound-c.opts.Clock.Boot()) {
		c.completions.add(a.lockKey, v, withdrawal{})
	}
}
