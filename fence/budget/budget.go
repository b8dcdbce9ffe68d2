// Package budget limits the memory that a sidecar uses for the bodies of writes and for waiting
// jobs, across all of its workers.
//
// A write reserves memory before it reads its body, and blocks until the budget has room. Jobs
// can't block like that, because the broker pushes them, so they are counted as they arrive. The
// caller spills large jobs to files while [Budget.ShouldSpillJobs] is true, and fetches no jobs
// beyond the workers' prefetch while [Budget.JobShareExhausted] is true.
//
// A write must never wait for a job to free memory, because jobs need their writes in order to
// finish. Two rules ensure that every write is admitted once the earlier writes have completed:
// jobs count for at most their share of the budget, and a large write is admitted as if it needed
// at most half of the budget.
//
// A document write that reads a large stored document is also charged twice the size of that
// document, and a bulk request is charged 3 KiB per row. A message is charged four times its size
// until it is accepted, and then its plain size until it is confirmed. Observe mode never refuses a
// write for lack of memory.
//
// Some memory use can exceed the budget. Each connection holds one job in memory while forwarding
// it, and once 10,000 jobs have been spilled to files, further jobs remain in memory. Settlement
// holds 8 MiB or one write for each lock.
//
// # Figures
//
// The budget is half of the sidecar's memory limit. That limit is the lowest of GOMEMLIMIT and the
// limits of the cgroups that contain the process. If no limit is set, the sidecar assumes 512 MiB,
// plus 0.5 MiB for each connection beyond 1,000 that FENCERIDER_AMQP_MAX_CONNECTIONS allows.
//
//   - A document write needs three times its size, and a message four times its size. During a
//     RabbitMQ alarm, a message waits for memory until the alarm clears.
//   - Small writes don't wait behind large writes. A write that is larger than the whole budget
//     runs alone.
//   - A waiting job needs twice its size. Once jobs use an eighth of the budget, jobs of 16 KiB or
//     more are spilled to temporary files. Once they use a quarter, look-ahead consumers stop
//     fetching.
package budget

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// SmallWriteBytes is the largest size at which a write counts as small. Small writes don't queue
// behind large writes, and an eighth of the budget is reserved for them.
const SmallWriteBytes = 1 << 20

// Budget tracks and limits the memory that one process uses for writes and jobs. It is safe for
// concurrent use. A nil *Budget imposes no limit.
type Budget struct {
	limit int64

	mu           sync.Mutex
	writes, jobs int64
	// waiters lists the writes that are waiting for memory, in arrival order.
	waiters []*waiter
}

// waiter is a write that is blocked until the budget has room for it.
type waiter struct {
	account *Account
	bytes   int64
	// admitted is closed once the requested bytes have been charged to the account.
	admitted chan struct{}
}

// New returns a budget of limit bytes.
func New(limit int64) *Budget { return &Budget{limit: limit} }

// Status is a snapshot of a budget's usage.
type Status struct {
	Limit   int64 `json:"budget_bytes"`
	Writes  int64 `json:"write_bytes"`
	Jobs    int64 `json:"job_bytes"`
	Waiting int   `json:"waiting_writes"`
}

// Status returns a snapshot of the budget's usage.
func (b *Budget) Status() Status {
	if b == nil {
		return Status{}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return Status{Limit: b.limit, Writes: b.writes, Jobs: b.jobs, Waiting: len(b.waiters)}
}

// jobShare returns the number of bytes that jobs may use, which is a quarter of the budget.
func (b *Budget) jobShare() int64 { return b.limit / 4 }

// ShouldSpillJobs reports whether jobs use at least half of their share of the budget. The caller
// should then spill large jobs to files.
func (b *Budget) ShouldSpillJobs() bool { return b != nil && b.Status().Jobs >= b.jobShare()/2 }

// JobShareExhausted reports whether jobs have used up their share, a quarter of the budget.
func (b *Budget) JobShareExhausted() bool { return b != nil && b.Status().Jobs >= b.jobShare() }

// fits reports whether the budget has room for a write of the given size. b.mu must be held.
func (b *Budget) fits(bytes int64) bool {
	room := b.limit - b.writes - min(b.jobs, b.jobShare())
	if bytes > SmallWriteBytes {
		room -= b.limit / 8
	}
	return min(bytes, b.limit/2) <= room
}

// admit unblocks the waiting writes that now fit into the budget. Large writes are admitted
// strictly in arrival order, so that none of them starves. b.mu must be held.
func (b *Budget) admit() {
	blocked := false
	b.waiters = slices.DeleteFunc(b.waiters, func(w *waiter) bool {
		large := w.bytes > SmallWriteBytes
		if large && blocked || !b.fits(w.bytes) {
			blocked = blocked || large
			return false
		}
		w.account.add(w.bytes)
		close(w.admitted)
		return true
	})
}

// Account tracks the memory that one request or one connection has taken from a [Budget]. It is
// safe for concurrent use. A nil *Account tracks nothing and never blocks.
type Account struct {
	budget *Budget
	// These fields are guarded by budget.mu.
	writes, jobs int64
	closed       bool
}

// Open returns a new, empty account. The caller must close it.
func (b *Budget) Open() *Account {
	if b == nil {
		return nil
	}
	return &Account{budget: b}
}

// add charges bytes of write memory to the account and its budget, unless the account is closed.
// a.budget.mu must be held.
func (a *Account) add(bytes int64) {
	if !a.closed {
		a.writes += bytes
		a.budget.writes += bytes
	}
}

// change calls f with the budget's mutex held, and then admits any waiting writes that now fit.
func (a *Account) change(f func()) {
	if a == nil {
		return
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	f()
	a.budget.admit()
}

// Take blocks until the budget has room for a write of the given size, and then charges it to the
// account. If ctx is done first, Take returns an error with the code lease_rate_limited.
func (a *Account) Take(ctx context.Context, bytes int64) error {
	if a == nil {
		return nil
	}
	b, w := a.budget, &waiter{account: a, bytes: bytes, admitted: make(chan struct{})}
	a.change(func() { b.waiters = append(b.waiters, w) })
	select {
	case <-w.admitted:
		return nil
	case <-ctx.Done():
	}
	var err error
	a.change(func() {
		if i := slices.Index(b.waiters, w); i >= 0 {
			b.waiters = slices.Delete(b.waiters, i, i+1)
			err = &leaseclient.Error{
				Code: leaseclient.CodeRateLimited, Op: "wait for memory", RetryAfter: time.Second,
				Detail: fmt.Sprintf("other writes fill the sidecar's memory budget of %d bytes; retry, or raise its memory limit", b.limit),
			}
		}
	})
	return err
}

// waiterIndex returns the index in budget.waiters of the account's first waiting write, or -1 if
// the account has no waiting write. a.budget.mu must be held.
func (a *Account) waiterIndex() int {
	return slices.IndexFunc(a.budget.waiters, func(w *waiter) bool { return w.account == a })
}

// IsWaiting reports whether any write of the account is waiting for memory.
func (a *Account) IsWaiting() (waits bool) {
	a.change(func() { waits = a.waiterIndex() >= 0 })
	return waits
}

// Overdraw admits the account's first waiting write even though it doesn't fit into the budget. It
// does nothing if writes already exceed the budget, so the budget is never overdrawn by more than
// one write across all accounts.
func (a *Account) Overdraw() {
	a.change(func() {
		b := a.budget
		if i := a.waiterIndex(); i >= 0 && b.writes <= b.limit {
			a.add(b.waiters[i].bytes)
			close(b.waiters[i].admitted)
			b.waiters = slices.Delete(b.waiters, i, i+1)
		}
	})
}

// Add charges write memory to the account immediately, even if the budget is full. A negative
// number releases memory.
func (a *Account) Add(bytes int64) { a.change(func() { a.add(bytes) }) }

// Writes returns the number of bytes that are charged to the account for writes.
func (a *Account) Writes() (bytes int64) {
	a.change(func() { bytes = a.writes })
	return bytes
}

// SetJobs sets the number of bytes that are charged to the account for jobs.
func (a *Account) SetJobs(bytes int64) {
	a.change(func() {
		if !a.closed {
			a.budget.jobs += bytes - a.jobs
			a.jobs = bytes
		}
	})
}

// Close returns all of the account's memory to the budget. Later charges are ignored.
func (a *Account) Close() {
	a.change(func() {
		a.budget.writes -= a.writes
		a.budget.jobs -= a.jobs
		a.writes, a.jobs, a.closed = 0, 0, true
	})
}
