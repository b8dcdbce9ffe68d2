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

// taskRun is what a director has seen of one run. A run whose process is killed is neither finished nor cancelled.
type taskRun struct {
	finished, cancelled, sent bool
	// failed is set if a task has ended with another error than the loss of its lease.
	failed bool
	// afterFault is set if the run has begun when the fault's time was over.
	afterFault bool
	// sendBegan is when the run was free to send its subtask.
	sendBegan, ended time.Time
}

// fate is what has become of a shop's job.
type fate struct {
	runs []taskRun
	// waiting is set when the first run has reached the step of its fault.
	waiting             bool
	documents, messages int
	// shippedBy has the indexes of the runs that have committed.
	shippedBy []int
}

func (f fate) finished() bool {
	return slices.ContainsFunc(f.runs, func(r taskRun) bool { return r.finished })
}

func (f fate) sent() bool { return slices.ContainsFunc(f.runs, func(r taskRun) bool { return r.sent }) }

// count returns the number of runs that meet a condition.
func (f fate) count(met func(taskRun) bool) (n int) {
	for _, r := range f.runs {
		if met(r) {
			n++
		}
	}
	return n
}

func (f fate) allEnded() bool {
	return f.count(func(r taskRun) bool { return r.ended.IsZero() }) == 0
}

// director talks to the runs of a shop's jobs, and holds the struck ones for their fault. It is safe for concurrent use.
type director struct {
	*journal
	signals
	t     *testing.T
	shop  shop
	talks sync.WaitGroup

	mu    sync.Mutex
	fates map[order]fate
}

func newDirector(t *testing.T, s shop) *director {
	d := &director{journal: newJournal(), signals: signals{make(chan struct{}), make(chan struct{})}, t: t, shop: s, fates: map[order]fate{}}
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

func (d *director) fateOf(o order) fate { return d.change(o, func(*fate) {}) }

// change changes the fate of a job, and returns a copy.
func (d *director) change(o order, change func(*fate)) fate {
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
			d.change(o, func(f *fate) { f.runs = append(f.runs, taskRun{afterFault: d.isOver()}) })
			k := talk{director: d, order: o, index: index, conn: conn, answers: bufio.NewScanner(conn)}
			d.talks.Go(k.play)
		}
	})
	_, port, _ = net.SplitHostPort(listener.Addr().String())
	return port
}

// talk is the connection to one run.
type talk struct {
	*director
	order   order
	index   int
	conn    net.Conn
	answers *bufio.Scanner
}

func (k talk) play() {
	defer k.conn.Close()
	defer context.AfterFunc(k.t.Context(), func() { _ = k.conn.Close() })()
	k.hear() // its process and its token
	if k.shop.usesCelery() {
		k.follow()
	} else {
		k.command()
	}
	k.note(func(r *taskRun) { r.ended = time.Now() })
}

// follow answers a task of celery_shop.py.
func (k talk) follow() {
	fmt.Fprintln(k.conn, k.index)
	for line := k.hear(); line != ""; line = k.hear() {
		switch line {
		case "cancelled":
		case "failed":
			k.note(func(r *taskRun) { r.failed = true })
		case "finished":
			k.note(func(r *taskRun) { r.finished = true })
		case "sent":
			k.note(func(r *taskRun) { r.sent = true })
		default:
			k.stopAt(step(line))
			if step(line) == stepSend {
				k.note(func(r *taskRun) { r.sendBegan = time.Now() })
			}
			fmt.Fprintln(k.conn, "go")
		}
	}
}

// command plays a task with the commands of [harness.Library]. A fenced message is sent by every run, as the manual demands.
func (k talk) command() {
	k.stopAt(stepWrite)
	if k.do("check") != "ok" || k.do("write "+k.order.target) != "201" {
		return
	}
	k.note(func(r *taskRun) { r.sent = true })
	k.stopAt(stepShip)
	if k.do("check") != "ok" {
		return
	}
	k.change(k.order, func(f *fate) {
		f.shippedBy = append(f.shippedBy, k.index)
		f.runs[k.index].finished = true
	})
}

// stopAt holds the first run of a struck job.
func (k talk) stopAt(next step) {
	if k.index > 0 || k.order.stopsAt != next {
		return
	}
	k.change(k.order, func(f *fate) { f.waiting = true })
	until := k.begun
	if k.order.late {
		until = k.over
	}
	select {
	case <-until:
	case <-k.t.Context().Done():
	}
}

func (k talk) do(command string) (answer string) {
	fmt.Fprintln(k.conn, command)
	return k.hear()
}

// hear returns the run's next line, or "" at its end.
func (k talk) hear() string {
	if !k.answers.Scan() {
		return ""
	}
	line := k.answers.Text()
	k.logf("%s, run %d: %s", k.order.target, k.index, line)
	if line == "cancelled" {
		k.note(func(r *taskRun) { r.cancelled = true })
	}
	return line
}

func (k talk) note(change func(*taskRun)) {
	k.change(k.order, func(f *fate) { change(&f.runs[k.index]) })
}
