package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// grant names one lease, and so one run.
type grant struct {
	target string
	token  int64
}

// leaseRecord is what the test knows of a lease. The mutex of its ledger guards it.
type leaseRecord struct {
	grant
	// runsIn is set while the lease's run lasts.
	runsIn *replica
	// lost is closed when the sidecar has announced the loss, or was killed. lostAt is the earliest sign of the loss.
	lost             chan struct{}
	setLost          func()
	lostAt           time.Time
	taken, announced bool
	// heard is set when the run has said that it is cancelled.
	heard bool
	// mayWrite counts the fenced writes that began before the lease had certainly ended, and maySend the unfenced ones
	// before the run had heard of its loss. Only so many may arrive.
	mayWrite, maySend int
}

// ledger records the runs of one seed.
type ledger struct {
	// open counts the jobs that no run has finished, and failed those whose run has broken off without a known loss.
	open, failed atomic.Int32
	enough       atomic.Bool
	jobs         int

	mu     sync.Mutex
	leases map[grant]*leaseRecord
	// newest has the highest token with which a run of each target has begun.
	newest                      map[string]int64
	runs, lateWrites, lateSends int
	stops                       []time.Duration
}

func newLedger() *ledger {
	return &ledger{leases: map[grant]*leaseRecord{}, newest: map[string]int64{}}
}

// record returns the record of a lease. l.mu must be held.
func (l *ledger) record(g grant) *leaseRecord {
	if l.leases[g] == nil {
		stale := make(chan struct{})
		l.leases[g] = &leaseRecord{grant: g, lost: stale, setLost: sync.OnceFunc(func() { close(stale) })}
	}
	return l.leases[g]
}

func (r *leaseRecord) recordLoss() {
	if r.lostAt.IsZero() {
		r.lostAt = time.Now()
	}
}

func (l *ledger) recordAttempt(g grant, in *replica) *leaseRecord {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runs++
	l.newest[g.target] = max(l.newest[g.target], g.token)
	l.record(g).runsIn = in
	return l.record(g)
}

func (l *ledger) recordEnd(r *leaseRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r.runsIn = nil
}

func (l *ledger) recordTakenAway(g grant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.record(g).taken = true
	l.record(g).recordLoss()
}

func (l *ledger) announce(g grant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.record(g)
	r.announced = true
	r.recordLoss()
	r.setLost()
}

// recordKill records that the runs of a replica have lost their sidecar.
func (l *ledger) recordKill(of *replica) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.leases {
		if r.runsIn == of {
			r.announced = false
			r.recordLoss()
			r.setLost()
		}
	}
}

func (l *ledger) recordWrite(r *leaseRecord, by *replica) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.taken || l.newest[r.target] > r.token {
		l.lateWrites++
	} else {
		r.mayWrite++
	}
	switch {
	case by.kind != "Celery":
	case r.heard:
		l.lateSends++
	default:
		r.maySend++
	}
}

func (l *ledger) recordNotified(r *leaseRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r.heard = true
}

func (l *ledger) recordStop(r *leaseRecord) (took time.Duration, announced bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	took = time.Since(r.lostAt)
	l.stops = append(l.stops, took)
	return took, r.announced
}

func (l *ledger) isReplaced(r *leaseRecord) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.newest[r.target] > r.token
}

func (l *ledger) healthyAttemptsOf(in *replica) (runs []grant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for g, r := range l.leases {
		if r.runsIn == in && r.lostAt.IsZero() {
			runs = append(runs, g)
		}
	}
	return runs
}

// arrival is a write that a store holds. By is the token of its run, and Fence has that of its stamp.
type arrival struct {
	Target string `json:"target"`
	By     string `json:"by"`
	Fence  struct {
		Token int64 `json:"fencing_token"`
	} `json:"fence"`
}

func (a arrival) grant() grant {
	token, _ := strconv.ParseInt(a.By, 10, 64)
	return grant{a.Target, token}
}

// documents returns the documents in the order of their arrival.
func (x *stress) documents() (all []arrival) {
	var feed struct {
		Results []struct {
			Doc arrival `json:"doc"`
		} `json:"results"`
	}
	require.NoError(x.T, json.Unmarshal([]byte(x.Direct(http.MethodGet, "/_changes?include_docs=true", "", http.StatusOK).Body), &feed))
	for _, change := range feed.Results {
		if change.Doc.Target != "" {
			all = append(all, change.Doc)
		}
	}
	return all
}

// messages empties a queue. It leaves out the repetitions with which settlement follows the kill of a sidecar.
func (x *stress) messages(queue string) (all []arrival) {
	seen := map[string]bool{}
	next := func() (amqp091.Delivery, bool) {
		d, ok, err := x.Channel.Get(queue, true)
		require.NoError(x.T, err)
		return d, ok
	}
	for d, ok := next(); ok; d, ok = next() {
		var a arrival
		require.NoError(x.T, json.Unmarshal(d.Body, &a))
		a.Fence.Token = harness.Token(d)
		if commit := harness.CommitID(d); commit == "" || !seen[commit] {
			seen[commit] = true
			all = append(all, a)
		}
	}
	return all
}

func (x *stress) verify() {
	x.mu.Lock()
	defer x.mu.Unlock()
	for what, arrivals := range map[string][]arrival{"document": x.documents(), "message": x.messages(x.Queue)} {
		require.NotEmpty(x.T, arrivals, what)
		newest, count := map[string]int64{}, map[grant]int{}
		for _, a := range arrivals {
			g := a.grant()
			count[g]++
			assert.LessOrEqual(x.T, count[g], x.record(g).mayWrite, "a %s of %v has arrived, which began after the loss", what, g)
			assert.Equal(x.T, g.token, a.Fence.Token, "a %s of %v has arrived under another lease", what, g)
			assert.GreaterOrEqual(x.T, g.token, newest[g.target], "a %s of %v has arrived behind its successor's", what, g)
			newest[g.target] = max(newest[g.target], g.token)
		}
	}

	unfenced := x.messages(x.unfenced)
	require.NotEmpty(x.T, unfenced, "messages of healthy tasks")
	count := map[grant]int{}
	for _, a := range unfenced {
		g := a.grant()
		count[g]++
		assert.LessOrEqual(x.T, count[g], x.record(g).maySend, "the task %v has sent a message after its cancellation", g)
	}

	assert.Positive(x.T, x.lateWrites, "no fault has made a run write too late")
	x.T.Logf("%d jobs, %d runs, %d failed; ordered too late: %d fenced writes, %d unfenced messages of Celery; %s",
		x.jobs, x.runs, x.failed.Load(), x.lateWrites, x.lateSends, describeStops(x.stops))
}

// describeStops sums up the times from a loss to the end of its run. They include the writes that had begun.
func describeStops(stops []time.Duration) string {
	if len(stops) == 0 {
		return "no stops"
	}
	slices.Sort(stops)
	fast, _ := slices.BinarySearch(stops, time.Second)
	return fmt.Sprintf("%d stops, %d under a second, median %v, longest %v",
		len(stops), fast, stops[len(stops)/2].Round(time.Millisecond), stops[len(stops)-1].Round(time.Millisecond))
}
