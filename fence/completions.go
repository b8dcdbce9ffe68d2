package fence

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// Bounds of the completion queue. Every ending that waits here has an entry in the
// log, so the limit of the log bounds the queue, too.
const (
	completionWorkers = 4
	completionBatch   = 256
	// completionRest follows a call with completionBusy endings or more, while the next ones
	// gather: most of what a call costs the store does not depend on their number.
	completionBusy  = 16
	completionRest  = 10 * time.Millisecond
	completionFirst = 50 * time.Millisecond
	completionMax   = 2 * time.Second
	completionCall  = 5 * time.Second
	// completionsKept is how many outcomes are remembered: more than a busy sidecar
	// ends in the moments that a lease store may lose when it is killed.
	completionsKept = 32_768
)

// ending takes one entry out of the log. after, when set, is called then.
type ending struct {
	leaseclient.Ending
	after func()
	stays chan<- struct{}
}

// withdrawal is told what becomes of its endings.
type withdrawal struct {
	// through is called when the store has the last of them.
	through func()
	// stays gets a signal whenever the store leaves one of them to settlement. It holds one.
	stays chan struct{}
}

// completionQueue sends endings to the store, off the path of the worker, and repeats
// each until the store has it. Endings of one lock keep their order. A Begin of the lock may
// take them along, which saves the store a write.
type completionQueue struct {
	c *Coordinator

	mu sync.Mutex
	// queues holds the endings that wait, by lock.
	queues map[string][]ending
	// planned are locks that have a place in ready, or a timer that gives them one.
	planned map[string]bool
	ready   []string
	// held marks locks whose first endings are on their way to the store. missed marks those
	// held locks that a worker had to pass over meanwhile.
	held, missed map[string]bool
	// due marks locks whose endings a Begin has brought back. The next ones to have them are the
	// workers: otherwise one Begin after the other could keep them from the store.
	due map[string]bool
	// taken marks locks whose endings went along with a Begin since their timer last ran: the next
	// Begin will probably take more.
	taken map[string]bool
	// gatherings are those of the locks that jobs have.
	gatherings map[string]*Gathering
	// pauses spaces attempts at a lock whose last one failed.
	pauses map[string]*retry.Backoff
	left   int
	wake   chan struct{}
	empty  chan struct{}
	// kept is a ring of the latest endings that the store has got, and oldest the
	// place of the next one once the ring is full.
	kept   []leaseclient.Ending
	oldest int
}

// newCompletionQueue starts the workers.
func newCompletionQueue(c *Coordinator) *completionQueue {
	e := &completionQueue{
		c: c, queues: make(map[string][]ending), planned: make(map[string]bool), pauses: make(map[string]*retry.Backoff),
		held: make(map[string]bool), missed: make(map[string]bool), taken: make(map[string]bool), due: make(map[string]bool),
		wake: make(chan struct{}, completionWorkers), empty: make(chan struct{}), gatherings: make(map[string]*Gathering),
	}
	for range completionWorkers {
		c.spawn(e.work)
	}
	return e
}

// add puts endings of one lock into the queue. w is empty unless they are a withdrawal.
func (e *completionQueue) add(lockKey string, endings []leaseclient.Ending, w withdrawal) {
	items := make([]ending, len(endings))
	for i, v := range endings {
		items[i].Ending, items[i].stays = v, w.stays
	}
	items[len(items)-1].after = w.through
	e.mu.Lock()
	defer e.mu.Unlock()
	e.left += len(items)
	e.gatherings[lockKey].add(items)
	e.enqueue(lockKey, items)
}

// enqueue puts endings at the end of the queue of their lock. The queue is locked.
func (e *completionQueue) enqueue(lockKey string, items []ending) {
	e.queues[lockKey] = append(e.queues[lockKey], items...)
	urgent := slices.ContainsFunc(items, mustGo) && e.pauses[lockKey] == nil
	if !e.held[lockKey] && !e.gatherings[lockKey].holds() && (urgent || !e.planned[lockKey]) {
		e.plan(lockKey)
	}
}

// plan queues a lock for the workers. The queue is locked.
func (e *completionQueue) plan(lockKey string) {
	e.planned[lockKey] = true
	e.ready = append(e.ready, lockKey)
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// next takes a lock and up to a batch of its endings.
func (e *completionQueue) next() (string, []ending) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for len(e.ready) > 0 {
		key := e.ready[0]
		e.ready = e.ready[1:]
		delete(e.planned, key)
		delete(e.taken, key)
		q := e.queues[key]
		switch {
		case e.held[key]:
			e.missed[key] = true
		case len(q) > 0 && !e.gatherings[key].holds():
			e.held[key] = true
			delete(e.due, key)
			return key, q[:min(len(q), completionBatch)]
		}
	}
	return "", nil
}

// lend gives endings of a lock to a Begin that takes them along. The endings stay in the queue until
// they are returned. lend gives none while other endings of the lock are on their way, nor when the
// endings are due for a request of their own.
func (e *completionQueue) lend(key string) []leaseclient.Ending {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.held[key] || e.due[key] {
		return nil
	}
	var out []leaseclient.Ending
	for _, v := range e.queues[key] {
		if !v.Forget || len(out) == completionBatch {
			break
		}
		out = append(out, v.Ending)
	}
	if len(out) > 0 {
		e.held[key] = true
	}
	return out
}

// outcomes returns how entries of a log ended that this process has ended, by commit id:
// the store may not know it yet, or may have forgotten it.
func (e *completionQueue) outcomes(entries []leaseclient.Entry) map[string]leaseclient.Outcome {
	attempts := make(map[string]string)
	for _, v := range entries {
		attempts[v.ID] = v.Attempt
	}
	out := make(map[string]leaseclient.Outcome)
	note := func(v leaseclient.Ending) {
		if v.Attempt != "" && attempts[v.ID] == v.Attempt {
			out[v.ID] = v.Outcome
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range e.kept {
		note(v)
	}
	for _, v := range e.queues[entries[0].LockKey] {
		note(v.Ending)
	}
	return out
}

// settled remembers what has become of the effects of a settlement.
func (e *completionQueue) settled(endings []leaseclient.Ending) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range endings {
		e.keep(v)
	}
}

// keep remembers an ending. The queue is locked.
func (e *completionQueue) keep(v leaseclient.Ending) {
	v.Receipt = ""
	if len(e.kept) < completionsKept {
		e.kept = append(e.kept, v)
		return
	}
	e.kept[e.oldest] = v
	e.oldest = (e.oldest + 1) % completionsKept
}

// returned ends a loan of n endings. ended says that the store has them.
func (e *completionQueue) returned(key string, n int, ended bool) {
	switch {
	case n == 0:
	case ended:
		e.mu.Lock()
		var rest time.Duration
		if e.gatherings[key] == nil {
			e.taken[key], rest = true, completionRest
		}
		e.mu.Unlock()
		e.done(key, n, nil, rest)
	default:
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.held, key)
		e.due[key] = true
		e.replan(key, 0)
	}
}

// done takes the first n endings of a lock out of the queue and plans the lock anew when more
// wait. The endings of some ids are repeated later. pause is how long the next ones may gather.
func (e *completionQueue) done(key string, n int, repeat []string, pause time.Duration) {
	e.mu.Lock()
	q := e.queues[key]
	var finished, again []ending
	for _, v := range q[:n] {
		// What is repeated later is in no queue until then, and settlement must know of it, too.
		e.keep(v.Ending)
		if slices.Contains(repeat, v.ID) {
			again = append(again, v)
			select {
			case v.stays <- struct{}{}:
			default:
			}
			continue
		}
		finished = append(finished, v)
	}
	delete(e.held, key)
	if rest := slices.Clone(q[n:]); len(rest) > 0 {
		e.queues[key] = rest
	} else {
		delete(e.queues, key)
	}
	if slices.ContainsFunc(e.queues[key], func(v ending) bool { return v.Outcome != leaseclient.OutcomeConfirmed }) {
		e.plan(key) // a write has failed during the call, see mustGo
	}
	e.replan(key, pause)
	if n > 0 {
		delete(e.pauses, key)
	}
	e.left -= len(finished)
	if e.left == 0 {
		close(e.empty)
		e.empty = make(chan struct{})
	}
	e.mu.Unlock()
	var after []func()
	for _, f := range finished {
		if f.after != nil {
			after = append(after, f.after)
		}
	}
	call := func() {
		for _, f := range after {
			f()
		}
	}
	if len(again) == 0 {
		call()
		return
	}
	// Whoever waits for a group of endings waits for those that are repeated, too.
	last := &again[len(again)-1]
	if last.after != nil {
		after = append(after, last.after)
	}
	last.after = call
	e.c.spawn(func() {
		if retry.Sleep(e.c.work, settlePoll) {
			e.mu.Lock()
			defer e.mu.Unlock()
			e.enqueue(key, again)
		}
	})
}

// replan plans a lock again, after a pause, unless it is planned. The queue is locked.
func (e *completionQueue) replan(key string, pause time.Duration) {
	e.gatherings[key].signal()
	missed := e.missed[key]
	delete(e.missed, key)
	switch {
	case e.planned[key]:
	case pause > 0 && !missed:
		e.planned[key] = true
		e.c.spawn(func() {
			for retry.Sleep(e.c.work, pause) {
				e.mu.Lock()
				again := e.taken[key]
				delete(e.taken, key)
				if !again {
					e.plan(key)
				}
				e.mu.Unlock()
				if !again {
					return
				}
			}
		})
	case len(e.queues[key]) > 0:
		e.plan(key)
	}
}

// work sends endings until the coordinator ends.
func (e *completionQueue) work() {
	for {
		key, batch := e.next()
		if key == "" {
			select {
			case <-e.wake:
				continue
			case <-e.c.work.Done():
				return
			}
		}
		err := e.send(key, batch)
		settling, _ := errors.AsType[*leaseclient.SettlingError](err)
		switch {
		case err == nil:
			rest := time.Duration(0)
			if len(batch) >= completionBusy && len(batch) < completionBatch {
				rest = completionRest
			}
			e.done(key, len(batch), nil, rest)
		case settling != nil:
			// Another settler is at work on these. It ends them, or its claim runs out.
			e.done(key, len(batch), settling.IDs, 0)
		case permanent(err):
			// The request itself is at fault; repeating it would block the
			// lock's queue for good. The entries stay in the log and are
			// settled from there.
			e.c.failed("end commits", err)
			e.done(key, len(batch), nil, 0)
		default:
			e.c.failed("end commits", err)
			e.later(key)
		}
	}
}

// later gives a lock back to the workers after a pause. They go on with others
// meanwhile: one damaged lock must not hold up the rest.
func (e *completionQueue) later(key string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.pauses[key] == nil {
		e.pauses[key] = &retry.Backoff{First: completionFirst, Max: completionMax}
	}
	delete(e.held, key)
	delete(e.missed, key)
	e.replan(key, e.pauses[key].Next())
}

// permanent reports whether repeating an ending cannot help.
func permanent(err error) bool {
	_, invalid := errors.AsType[*leaseclient.InvalidError](err)
	return invalid
}

// send sends one batch.
func (e *completionQueue) send(key string, batch []ending) error {
	ctx, cancel := context.WithTimeout(e.c.work, completionCall)
	defer cancel()
	endings := make([]leaseclient.Ending, len(batch))
	for i, v := range batch {
		endings[i] = v.Ending
	}
	return e.c.opts.Log.End(ctx, key, "", endings)
}

// drain waits until nothing is left.
func (e *completionQueue) drain(ctx context.Context) error {
	for {
		e.mu.Lock()
		left, empty := e.left, e.empty
		e.mu.Unlock()
		if left == 0 {
			return nil
		}
		select {
		case <-empty:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
