package compare

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// taskAttempt is what a director has seen of one run. A run whose process is killed is neither finished nor cancelled.
type taskAttempt struct {
	finished, cancelled, sent bool
	// failed is set if a task has ended with another error than the loss of its lease.
	failed bool
	// afterFault is set if the run has begun when the fault's time was over.
	afterFault bool
	// sendBegan is when the run was free to send its subtask.
	sendBegan, ended time.Time
}

// jobOutcome is what has become of a shop's job.
type jobOutcome struct {
	runs []taskAttempt
	// waiting is set when the first run has reached the step of its fault.
	waiting             bool
	documents, messages int
	// shippedBy has the indexes of the runs that have committed.
	shippedBy []int
}

func (f jobOutcome) finished() bool {
	return slices.ContainsFunc(f.runs, func(r taskAttempt) bool { return r.finished })
}

func (f jobOutcome) sent() bool {
	return slices.ContainsFunc(f.runs, func(r taskAttempt) bool { return r.sent })
}

// count returns the number of runs that meet a condition.
func (f jobOutcome) count(met func(taskAttempt) bool) (n int) {
	for _, r := range f.runs {
		if met(r) {
			n++
		}
	}
	return n
}

func (f jobOutcome) allEnded() bool {
	return f.count(func(r taskAttempt) bool { return r.ended.IsZero() }) == 0
}

// director talks to the runs of a shop's jobs, and holds the struck ones for their fault. It is safe for concurrent use.
type director struct {
	*journal
	signals
	t     *testing.T
	shop  libraryScenario
	talks sync.WaitGroup

	mu    sync.Mutex
	fates map[order]jobOutcome
}

func newDirector(t *testing.T, s libraryScenario) *director {
	d := &director{journal: newJournal(), signals: signals{make(chan struct{}), make(chan struct{})}, t: t, shop: s, fates: map[order]jobOutcome{}}
	t.Cleanup(func() {
		d.talks.Wait()
		if t.Failed() {
			t.Logf("the runs:\n%v", d.journal)
		}
	})
	return d
}

func (d *director) isOver() bool {
	select {
	case <-d.over:
		return true
	default:
		return false
	}
}

func (d *director) outcomeOf(o order) jobOutcome { return d.change(o, func(*jobOutcome) {}) }

// change changes the fate of a job, and returns a copy.
func (d *director) change(o order, change func(*jobOutcome)) jobOutcome {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.fates[o]
	change(&f)
	d.fates[o] = f
	f.runs, f.shippedBy = slices.Clone(f.runs), slices.Clone(f.shippedBy)
	return f
}

// listen returns the port to which the runs of a job connect.
func (d *director) listen(o order) (port string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(d.t, err)
	context.AfterFunc(d.t.Context(), func() { _ = listener.Close() })
	d.talks.Go(func() {
		for index := 0; ; index++ {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			d.change(o, func(f *jobOutcome) { f.runs = append(f.runs, taskAttempt{afterFault: d.isOver()}) })
			k := attemptConn{director: d, order: o, index: index, conn: conn, answers: bufio.NewScanner(conn)}
			d.talks.Go(k.serve)
		}
	})
	_, port, _ = net.SplitHostPort(listener.Addr().String())
	return port
}

// attemptConn is the connection to one run.
type attemptConn struct {
	*director
	order   order
	index   int
	conn    net.Conn
	answers *bufio.Scanner
}

func (k attemptConn) serve() {
	defer k.conn.Close()
	defer context.AfterFunc(k.t.Context(), func() { _ = k.conn.Close() })()
	k.receive() // its process and its token
	if k.shop.usesCelery() {
		k.follow()
	} else {
		k.command()
	}
	k.record(func(r *taskAttempt) { r.ended = time.Now() })
}

// follow answers a task of celery_shop.py.
func (k attemptConn) follow() {
	fmt.Fprintln(k.conn, k.index)
	for line := k.receive(); line != ""; line = k.receive() {
		switch line {
		case "cancelled":
		case "failed":
			k.record(func(r *taskAttempt) { r.failed = true })
		case "finished":
			k.record(func(r *taskAttempt) { r.finished = true })
		case "sent":
			k.record(func(r *taskAttempt) { r.sent = true })
		default:
			k.stopAt(step(line))
			if step(line) == stepSend {
				k.record(func(r *taskAttempt) { r.sendBegan = time.Now() })
			}
			fmt.Fprintln(k.conn, "go")
		}
	}
}

// command plays a task with the commands of [harness.Library]. A fenced message is sent by every run, as the manual demands.
func (k attemptConn) command() {
	k.stopAt(stepWrite)
	if k.do("check") != "ok" || k.do("write "+k.order.target) != "201" {
		return
	}
	k.record(func(r *taskAttempt) { r.sent = true })
	k.stopAt(stepShip)
	if k.do("check") != "ok" {
		return
	}
	k.change(k.order, func(f *jobOutcome) {
		f.shippedBy = append(f.shippedBy, k.index)
		f.runs[k.index].finished = true
	})
}

// stopAt holds the first run of a struck job.
func (k attemptConn) stopAt(next step) {
	if k.index > 0 || k.order.stopsAt != next {
		return
	}
	k.change(k.order, func(f *jobOutcome) { f.waiting = true })
	until := k.begun
	if k.order.late {
		until = k.over
	}
	select {
	case <-until:
	case <-k.t.Context().Done():
	}
}

func (k attemptConn) do(command string) (answer string) {
	fmt.Fprintln(k.conn, command)
	return k.receive()
}

// receive returns the run's next line, or "" at its end.
func (k attemptConn) receive() string {
	if !k.answers.Scan() {
		return ""
	}
	line := k.answers.Text()
	k.logf("%s, run %d: %s", k.order.target, k.index, line)
	if line == "cancelled" {
		k.record(func(r *taskAttempt) { r.cancelled = true })
	}
	return line
}

func (k attemptConn) record(change func(*taskAttempt)) {
	k.change(k.order, func(f *jobOutcome) { change(&f.runs[k.index]) })
}
