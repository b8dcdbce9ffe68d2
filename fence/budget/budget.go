// Package budget bounds the bytes that one sidecar holds for all its workers: the bodies of writes and the jobs that wait.
//
// A write reserves its bytes before it reads its body, and waits while the budget has no room. Jobs are pushed by the
// broker, so they are counted on arrival. Their owner spills large jobs to files while [Budget.ShouldSpillJobs] is true,
// and fetches none beyond the workers' prefetch while [Budget.JobShareExhausted] is true.
//
// A write never waits for a job, because jobs need writes to finish. Jobs count for at most their share, and a large
// write is admitted as if it needed at most half of the budget. So every write is admitted once the earlier writes have
// ended.
//
// A document write is also charged twice the size of a large stored document that it reads, and 3 KiB for each row of a
// bulk request. A message is charged four times its size until it is accepted, and once until it is confirmed. Observe
// mode refuses no write for lack of memory.
//
// Beyond the budget, one job of each connection is in memory while it passes through, and jobs stay in memory once
// 10,000 are in files. Settlement holds 8 MiB or one write for each lock.
//
// # Figures
//
// The budget is half of the sidecar's memory. That memory is the lowest limit of the cgroups above the process, or GOMEMLIMIT
// unless a cgroup has less. Without a limit it is 512 MiB, plus 0.5 MiB for each of FENCERIDER_AMQP_MAX_CONNECTIONS beyond 1,000.
//
//   - A document write needs three times its size, and a message four times. During a RabbitMQ alarm, a message waits for
//     memory until the alarm ends.
//   - Small writes do not wait behind large ones. A write that is larger than the budget runs alone.
//   - A waiting job needs twice its size. From an eighth of the budget, jobs of 16 KiB or more move to temporary files. From a
//     quarter, the look-ahead stops.
package budget

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// SmallWriteBytes is the size up to which a write does not wait behind larger ones. An eighth of the budget is reserved for such
// writes.
const SmallWriteBytes = 1 << 20

// Budget is the memory of one process. It is safe for concurrent use. A nil budget has no limit.
type Budget struct {
	limit int64

	mu           sync.Mutex
	writes, jobs int64
	// waiters are in the order of their arrival.
	waiters []*waiter
}

// waiter is a write that waits for its bytes.
type waiter struct {
	account *Account
	bytes   int64
	// admitted is closed when the account has the bytes.
	admitted chan struct{}
}

// New returns a budget of so many bytes.
func New(limit int64) *Budget { return &Budget{limit: limit} }

// Status is the current use of a budget.
type Status struct {
	Limit   int64 `json:"budget_bytes"`
	Writes  int64 `json:"write_bytes"`
	Jobs    int64 `json:"job_bytes"`
	Waiting int   `json:"waiting_writes"`
}

// Status returns the current use of the budget.
func (b *Budget) Status() Status {
	if b == nil {
		return Status{}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return Status{Limit: b.limit, Writes: b.writes, Jobs: b.jobs, Waiting: len(b.waiters)}
}

// jobShare is the number of bytes that jobs may hold.
func (b *Budget) jobShare() int64 { return b.limit / 4 }

// ShouldSpillJobs reports whether jobs have half of their share.
func (b *Budget) ShouldSpillJobs() bool { return b != nil && b.Status().Jobs >= b.jobShare()/2 }

// JobShareExhausted reports whether jobs have used up their share.
func (b *Budget) JobShareExhausted() bool { return b != nil && b.Status().Jobs >= b.jobShare() }

// fits reports whether there is room for a write. The caller holds b.mu.
func (b *Budget) fits(bytes int64) bool {
	room := b.limit - b.writes - min(b.jobs, b.jobShare())
	if bytes > SmallWriteBytes {
		room -= b.limit / 8
	}
	return min(bytes, b.limit/2) <= room
}

// admit gives waiters their bytes. A large write overtakes no other large one, so that none starves. The caller holds
// b.mu.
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

// Account is the part of a budget that one request or one connection holds. It is safe for concurrent use. A nil
// account counts nothing.
type Account struct {
	budget *Budget
	// The budget's lock guards these fields.
	writes, jobs int64
	closed       bool
}

// Open returns an empty account. The caller closes it.
func (b *Budget) Open() *Account {
	if b == nil {
		return nil
	}
	return &Account{budget: b}
}

// add adds to the bytes of writes. The caller holds the budget's mutex.
func (a *Account) add(bytes int64) {
	if !a.closed {
		a.writes += bytes
		a.budget.writes += bytes
	}
}

// change changes the account under the lock, and admits the writes that fit afterwards.
func (a *Account) change(f func()) {
	if a == nil {
		return
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	f()
	a.budget.admit()
}

// Take waits until the budget has room for a write, and adds its bytes. When ctx ends first, the error has the code
// lease_rate_limited.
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
				Detail: fmt.Sprintf("other writes fill the sidecar's memory budget of %d bytes", b.limit),
			}
		}
	})
	return err
}

// waiterIndex returns the index of the account's first waiting write, or -1. The caller holds the budget's mutex.
func (a *Account) waiterIndex() int {
	return slices.IndexFunc(a.budget.waiters, func(w *waiter) bool { return w.account == a })
}

// IsWaiting reports whether a write of the account waits for its bytes.
func (a *Account) IsWaiting() (waits bool) {
	a.change(func() { waits = a.waiterIndex() >= 0 })
	return waits
}

// Overdraw gives a waiting write of the account its bytes, although they do not fit. It does nothing while the writes exceed
// the budget, so all accounts together overdraw it by one write.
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

// Add counts bytes of writes without waiting. A negative number releases bytes.
func (a *Account) Add(bytes int64) { a.change(func() { a.add(bytes) }) }

// Writes returns the bytes of writes that the account holds.
func (a *Account) Writes() (bytes int64) {
	a.change(func() { bytes = a.writes })
	return bytes
}

// SetJobs sets the bytes of the jobs that the account holds.
func (a *Account) SetJobs(bytes int64) {
	a.change(func() {
		if !a.closed {
			a.budget.jobs += bytes - a.jobs
			a.jobs = bytes
		}
	})
}

// Close releases all bytes. The account counts nothing afterwards.
func (a *Account) Close() {
	a.change(func() {
		a.budget.writes -= a.writes
		a.budget.jobs -= a.jobs
		a.writes, a.jobs, a.closed = 0, 0, true
	})
}
