package nemesis

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// fault is one kind of fault. do causes the fault and returns the evidence that the fault really
// happened. A run fails when the evidence is empty.
type fault struct {
	// no is the fault's number in the list of known faults; see field.
	no   int
	name string
	// store is set for a fault of the lease store, which concerns every sidecar. brief is set for
	// a fast fault that the short run includes.
	store, brief bool
	do           func(c *campaign, r *rand.Rand, p *sidecarSlot) string
}

// injectedFault is a fault of a run, with its time and its evidence.
type injectedFault struct {
	No       int    `json:"no"`
	Name     string `json:"name"`
	At       moment `json:"at"`
	Took     moment `json:"took"`
	Slot     int    `json:"slot"`
	Happened string `json:"happened"`
}

// moment is a time since the start of the run, written with milliseconds.
type moment time.Duration

// String implements [fmt.Stringer].
func (m moment) String() string { return time.Duration(m).Round(time.Millisecond).String() }

// MarshalText writes a moment into JSON in the same form.
func (m moment) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// between returns a random duration.
func between(r *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(r.Int64N(int64(to-from)))
}

// sleep waits for a duration.
func sleep(d time.Duration) { <-time.After(d) }

// stateOf returns the kernel's letter for the state of a process. T is a stopped process.
func stateOf(pid int) string {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return ""
	}
	return string(bytes.Fields(raw[bytes.LastIndexByte(raw, ')')+1:])[0])
}

// halted stops a process, and reports whether the process has stopped.
func halted(pid int) bool {
	_ = syscall.Kill(pid, syscall.SIGSTOP)
	// A process that waits for its disk stops only after the disk has answered.
	for range 100 {
		if stateOf(pid) == "T" {
			return true
		}
		sleep(10 * time.Millisecond)
	}
	return false
}

// stopped stops a process for a while.
func stopped(pid int, d time.Duration) string {
	stands := halted(pid)
	sleep(d)
	_ = syscall.Kill(pid, syscall.SIGCONT)
	if !stands {
		return ""
	}
	return fmt.Sprintf("process %d was stopped for %v", pid, d.Round(time.Millisecond))
}

// pauseSidecar stops the workers of a slot for a while.
func (c *campaign) pauseSidecar(p *sidecarSlot, d time.Duration) {
	p.paused.Store(int64(c.since() + d))
}

// refuses reports whether a link refuses connections.
func refuses(l *leasetest.Link) bool {
	conn, err := net.DialTimeout("tcp", l.Addr(), time.Second)
	if err != nil {
		return true
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetReadDeadline(time.Now().Add(time.Second))
	_, err = conn.Read(make([]byte, 1))
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
}

// cut takes a link down for a while.
func cut(of func(p *sidecarSlot) *leasetest.Link) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		l := of(p)
		l.SetDown(true)
		down := refuses(l)
		d := between(r, time.Second, 3*time.Second)
		sleep(d)
		l.SetDown(false)
		if !down {
			return ""
		}
		return fmt.Sprintf("nobody got through for %v", d.Round(time.Millisecond))
	}
}

// lose passes requests on and loses the answers.
func lose(of func(p *sidecarSlot) *leasetest.Link) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		l := of(p)
		l.DropReplies(true)
		defer l.DropReplies(false)
		if !harness.WaitForSignal(l.DroppedReplies()) {
			return ""
		}
		sleep(between(r, 200*time.Millisecond, time.Second))
		return "an answer was lost"
	}
}

// retryForEvidence repeats f until f returns evidence, at most for patience.
func retryForEvidence(pause time.Duration, f func() string) string {
	for until := time.Now().Add(harness.FaultTimeout); time.Now().Before(until); sleep(pause) {
		if how := f(); how != "" {
			return how
		}
	}
	return ""
}

// drainSignals removes old signals from a channel.
func drainSignals(ch <-chan struct{}) {
	for len(ch) > 0 {
		<-ch
	}
}

// loseRequests loses the next request that contains a text, and everything behind it on the same
// connection.
func loseRequests(of func(p *sidecarSlot) *leasetest.Link, text func(c *campaign) string) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, _ *rand.Rand, p *sidecarSlot) string {
		l := of(p)
		drainSignals(l.DroppedRequests())
		l.DropRequests(text(c))
		defer l.Cut()
		defer l.DropRequests("")
		if !harness.WaitForSignal(l.DroppedRequests()) {
			return ""
		}
		sleep(time.Second)
		return "a request was lost"
	}
}

// lateRequestFault has one write of a sidecar reach CouchDB after its connection was cut, and loses the
// answer. Most of these writes arrive after their lease has expired, or after somebody has
// settled them. With kill, the sidecar is killed before the write arrives.
func lateRequestFault(method, path string, kill bool) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
		defer p.couch.CancelLateDelivery()
		// One more worker, since the others may not write anything of the kind for a while.
		ctx, done := context.WithCancel(context.Background())
		var worker sync.WaitGroup
		worker.Go(func() { c.work(ctx, p, nemesisSlots*kindsOfWork+1, mixing) })
		defer worker.Wait()
		defer done()
		return retryForEvidence(0, func() string {
			delay := between(r, 200*time.Millisecond, nemesisBound+2*nemesisTTL)
			d := p.couch.DeliverLate(method+" /"+c.w.DB+path, delay)
			if !harness.WaitForSignal(d.Disconnected()) {
				return ""
			}
			if kill {
				s := p.current()
				s.Signal(syscall.SIGKILL)
				<-s.Exited
				p.restart()
			}
			answer, answered := <-d.Reply()
			if !answered {
				return ""
			}
			return fmt.Sprintf("CouchDB got it %v later and answered %s", delay.Round(time.Millisecond), answer)
		})
	}
}

// slow passes data through a link in small portions.
func slow(of func(p *sidecarSlot) *leasetest.Link) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		l := of(p)
		portion, pause := 16+r.IntN(200), between(r, 5*time.Millisecond, 50*time.Millisecond)
		l.Throttle(portion, pause)
		defer l.Throttle(0, 0)
		d := between(r, time.Second, 3*time.Second)
		sleep(d)
		return fmt.Sprintf("%d bytes every %v for %v", portion, pause.Round(time.Millisecond), d.Round(time.Millisecond))
	}
}

// halfOpenFault leaves the connections of a link half open for a while, and then resets them.
func halfOpenFault(of func(p *sidecarSlot) *leasetest.Link) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		l := of(p)
		drainSignals(l.Blackholed())
		defer l.Cut()
		return retryForEvidence(100*time.Millisecond, func() string {
			// At this moment the link may have no connection.
			l.Blackhole()
			if len(l.Blackholed()) == 0 {
				return ""
			}
			d := between(r, time.Second, 2*nemesisTTL)
			sleep(d)
			return fmt.Sprintf("what was sent went nowhere for %v", d.Round(time.Millisecond))
		})
	}
}

// stallAtFault stops a goroutine of a sidecar at a fail point, for longer than an accepted write may
// take.
func stallAtFault(name string) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		s := p.current()
		at := filepath.Join(s.FailpointDir, name)
		_ = os.Remove(at + ".release")
		_ = os.Remove(at + ".hit")
		s.ArmFailpoint(name)
		defer s.ReleaseFailpoint(name)
		defer func() { _ = os.Remove(at + ".armed") }()
		return retryForEvidence(10*time.Millisecond, func() string {
			if _, err := os.Stat(at + ".hit"); err != nil {
				return ""
			}
			d := between(r, nemesisBound+200*time.Millisecond, nemesisTTL+nemesisBound)
			sleep(d)
			return fmt.Sprintf("one stood at %s for %v", name, d.Round(time.Millisecond))
		})
	}
}

func toValkey(p *sidecarSlot) *leasetest.Link { return p.valkey }

func toCouch(p *sidecarSlot) *leasetest.Link { return p.couch }

func toBroker(p *sidecarSlot) *leasetest.Link { return p.amqp }

// endLeaseFault ends the latest lease, as an administrator would.
func endLeaseFault(to leaseclient.State) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		return retryForEvidence(20*time.Millisecond, func() string {
			c.mu.Lock()
			var name string
			if n := len(c.h.Grants); n > 0 {
				name = c.h.Grants[n-1].Target
			}
			c.mu.Unlock()
			if name == "" {
				return ""
			}
			l, err := c.w.TryInvalidateLease(c.identity(name), to)
			if err != nil {
				return ""
			}
			return fmt.Sprintf("%s of %s", l.LeaseID, name)
		})
	}
}

// signalFault ends a sidecar with signals and starts another one in its place.
func signalFault(signals ...syscall.Signal) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(_ *campaign, _ *rand.Rand, p *sidecarSlot) string {
		s := p.current()
		for _, sig := range signals {
			s.Signal(sig)
			sleep(2 * time.Millisecond)
		}
		defer p.restart()
		select {
		case <-s.Exited:
		case <-time.After(30 * time.Second):
			return ""
		}
		if s.Err == nil {
			return "exit status 0"
		}
		return s.Err.Error()
	}
}

// isUnresponsive reports whether a server is connected at an address and does not answer for so long.
func isUnresponsive(addr string, d time.Duration) bool {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("PING\r\n")); err != nil || conn.SetReadDeadline(time.Now().Add(d)) != nil {
		return false
	}
	_, err = conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// pauses stop a worker between reading and writing, together with its sidecar, until the lease
// has expired and the successor has read. One fault is for workers that change a document, the
// other for workers that publish.
var pauses = []fault{
	changing:   {no: 3, name: "worker and sidecar stand still in the middle of a change", do: pause(changing)},
	publishing: {no: 3, name: "worker and sidecar stand still before a message", do: pause(publishing)},
}

// pause returns one of [pauses].
func pause(kind workerKind) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		middle := &c.middle[kind]
		middle.Store(nil)
		var p *sidecarSlot
		if retryForEvidence(20*time.Millisecond, func() string {
			// A slot that already has a fault is left out.
			if p = middle.Load(); p == nil || !p.busy.TryLock() {
				return ""
			}
			return "there is one"
		}) == "" {
			return ""
		}
		defer p.busy.Unlock()
		start := c.since()
		p.paused.Store(int64(time.Hour))
		defer p.paused.Store(0)
		pid := p.current().Cmd.Process.Pid
		defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
		if !halted(pid) {
			return ""
		}
		sleep(nemesisTTL)
		middle.Store(nil)
		for c.since()-start < 4*nemesisTTL && middle.Load() == nil {
			sleep(5 * time.Millisecond)
		}
		return fmt.Sprintf("sidecar %d was stopped for %v", slices.Index(c.slots, p), (c.since() - start).Round(time.Millisecond))
	}
}

// allFaults are the faults of a run. Each round does all of them once, in random order.
var allFaults = slices.Concat([]fault{
	{no: 1, name: "worker stands still", brief: true, do: func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
		before, d := c.stopped.Load(), between(r, time.Second, 2*nemesisTTL)
		return retryForEvidence(0, func() string {
			c.pauseSidecar(p, d)
			sleep(d)
			if c.stopped.Load() == before {
				return ""
			}
			return fmt.Sprintf("for up to %v", d.Round(time.Millisecond))
		})
	}},
	{no: 14, name: "worker's event loop is blocked", do: func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
		before, d := c.unread.Load(), between(r, time.Second, 2*nemesisTTL)
		return retryForEvidence(0, func() string {
			p.deaf.Store(int64(c.since() + d))
			sleep(d)
			if c.unread.Load() == before {
				return ""
			}
			return fmt.Sprintf("it read nothing for up to %v", d.Round(time.Millisecond))
		})
	}},
	{no: 2, name: "sidecar stands still", do: func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		return stopped(p.current().Cmd.Process.Pid, between(r, 500*time.Millisecond, 2*nemesisTTL))
	}},
	{no: 14, name: "sidecar gets hardly any time", do: func(_ *campaign, _ *rand.Rand, p *sidecarSlot) string {
		n, pid := 0, p.current().Cmd.Process.Pid
		for range 40 {
			_ = syscall.Kill(pid, syscall.SIGSTOP)
			sleep(45 * time.Millisecond)
			if stateOf(pid) == "T" {
				n++
			}
			_ = syscall.Kill(pid, syscall.SIGCONT)
			sleep(5 * time.Millisecond)
		}
		if n == 0 {
			return ""
		}
		return fmt.Sprintf("stopped %d times for 45 of 50 ms", n)
	}},
	{no: 12, name: "sidecar's clock is an hour ahead", do: setClockFault(time.Hour)},
	{no: 12, name: "sidecar's clock is an hour back", do: setClockFault(-time.Hour)},
	{no: 13, name: "sidecar wakes from a suspension", do: suspendFault},
	{no: 5, name: "workers are killed", brief: true, do: func(_ *campaign, _ *rand.Rand, p *sidecarSlot) string {
		return retryForEvidence(time.Millisecond, func() string {
			// At this moment the slot may have no connection.
			n := p.killWorkers()
			if n == 0 {
				return ""
			}
			return fmt.Sprintf("%d connections were reset", n)
		})
	}},
	{no: 5, name: "sidecar is killed", brief: true, do: signalFault(syscall.SIGKILL)},
	{no: 5, name: "RabbitMQ is killed and starts on what it has", do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		c.broker.Kill()
		down := c.since()
		c.broker.Start()
		return fmt.Sprintf("it was away for %v", (c.since() - down).Round(time.Millisecond))
	}},
	{no: 25, name: "sidecar is ended", brief: true, do: signalFault(syscall.SIGTERM)},
	{no: 25, name: "sidecar is ended twice", do: signalFault(syscall.SIGTERM, syscall.SIGTERM)},
	{no: 6, name: "pause between a document's acceptance and its sending", brief: true, do: stallAtFault("couch.after-begin")},
	{no: 6, name: "pause between a message's acceptance and its sending", do: stallAtFault("rabbit.after-begin")},
	{no: 7, name: "pause between a grant and its answer", do: func(_ *campaign, r *rand.Rand, p *sidecarSlot) string {
		release := p.valkey.HoldReplies()
		defer release()
		d := between(r, 500*time.Millisecond, 2*nemesisTTL)
		// Another fault may just replace the lease store.
		for end := time.Now().Add(10 * time.Second); !isUnresponsive(p.valkey.Addr(), d); sleep(200 * time.Millisecond) {
			if time.Now().After(end) {
				return ""
			}
		}
		return fmt.Sprintf("the lease store did as it was asked, and was not heard for %v", d.Round(time.Millisecond))
	}},
	{no: 8, name: "link to the lease store is cut", brief: true, do: cut(toValkey)},
	{no: 8, name: "link to CouchDB is cut", do: cut(toCouch)},
	{no: 8, name: "link to RabbitMQ is cut", do: cut(toBroker)},
	{no: 8, name: "requests to the lease store are lost", do: loseRequests(toValkey, func(*campaign) string { return "EVALSHA" })},
	{no: 8, name: "requests to CouchDB are lost", do: loseRequests(toCouch, func(c *campaign) string { return "PUT /" + c.w.DB })},
	{no: 8, name: "messages to RabbitMQ are lost", do: loseRequests(toBroker, func(c *campaign) string { return c.w.Queue })},
	{no: 9, name: "link to the lease store is slow", do: slow(toValkey)},
	{no: 9, name: "link to CouchDB is slow", do: slow(toCouch)},
	{no: 9, name: "link to RabbitMQ is slow", do: slow(toBroker)},
	{no: 9, name: "connections to the lease store are half open", do: halfOpenFault(toValkey)},
	{no: 9, name: "connections to CouchDB are half open", do: halfOpenFault(toCouch)},
	{no: 9, name: "connections to RabbitMQ are half open", do: halfOpenFault(toBroker)},
	{no: 9, name: "worker sends a byte a second until its lease is over", do: trickle},
	{no: 10, name: "answers of the lease store are lost", do: lose(toValkey)},
	{no: 10, name: "answers of CouchDB are lost", brief: true, do: lose(toCouch)},
	{no: 10, name: "answers of RabbitMQ are lost", brief: true, do: lose(toBroker)},
	{no: 27, name: "update reaches CouchDB after its connection was cut", brief: true, do: lateRequestFault("PUT", "/"+sharedTarget, false)},
	{no: 27, name: "creation reaches CouchDB after its connection was cut", do: lateRequestFault("PUT", "/d", false)},
	{no: 27, name: "_bulk_docs reaches CouchDB after its connection was cut", do: lateRequestFault("POST", "/_bulk_docs", false)},
	{no: 27, name: "write reaches CouchDB after its sidecar was killed", do: lateRequestFault("PUT", "/", true)},
	{no: 22, name: "two sidecars have one name", do: twinSidecarsFault},
	{no: 24, name: "lease is revoked in the middle of a write", brief: true, do: endLeaseFault(leaseclient.StateRevoked)},
	{no: 24, name: "lease is released by force in the middle of a write", do: endLeaseFault(leaseclient.StateReleased)},
}, storeFaults, bypassFaults())

// inject causes one fault in a slot or in the lease store, and records the fault.
func (c *campaign) inject(ctx context.Context, f fault, p *sidecarSlot, r *rand.Rand) {
	if ctx.Err() != nil {
		return
	}
	start := c.since()
	how := f.do(c, r, p)
	if how == "" && ctx.Err() != nil {
		return // the run is over
	}
	done := injectedFault{f.no, f.name, moment(start), moment(c.since() - start), slices.Index(c.slots, p), how}
	c.t.Logf("%s, %s: %s: %s", done.At, done.Took, done.Name, done.Happened)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults = append(c.faults, done)
}

// aloneFrom is the shortest run whose first round does the faults one by one.
const aloneFrom = 8 * time.Minute

// nemesis does every fault once, and then starts new rounds until the time is over. Faults of
// sidecars and links run beside faults of the lease store. Every five seconds nemesis also pauses
// a worker in the middle of its change.
func (c *campaign) nemesis(ctx context.Context, faults []fault, d time.Duration) {
	// Until the first lease the registry is empty, and recover refuses a flushed store without --epoch.
	leasetest.Eventually(c.t, "a worker has written before the first fault", func() bool { return c.grantedAfter(0, "") })
	until := c.since() + d
	lanes := harness.NewGroup(c.t)
	var alone sync.Mutex
	for lane, ofStore := range []bool{false, true} {
		lanes.Go(func() {
			r := rand.New(rand.NewPCG(c.seed, 0xfa17+uint64(lane)))
			mine := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.store != ofStore })
			for round := 0; round == 0 || c.since() < until; round++ {
				r.Shuffle(len(mine), func(i, j int) { mine[i], mine[j] = mine[j], mine[i] })
				for _, f := range mine {
					if round > 0 && c.since() >= until || !retry.Sleep(lanes.Ctx, between(r, 100*time.Millisecond, 500*time.Millisecond)) {
						return
					}
					// Each fault has its own random numbers, so they do not depend on how long
					// other faults took.
					own := rand.New(rand.NewPCG(r.Uint64(), 1))
					p := c.slots[r.IntN(len(c.slots))]
					func() {
						if round == 0 && d >= aloneFrom {
							alone.Lock()
							defer alone.Unlock()
						}
						if ofStore {
							c.recoverIfClosed()
							c.inject(ctx, f, nil, own)
							return
						}
						p.busy.Lock()
						defer p.busy.Unlock()
						c.inject(ctx, f, p, own)
					}()
				}
			}
		})
	}
	pausing, done := context.WithCancel(ctx)
	defer done()
	var others sync.WaitGroup
	others.Go(func() {
		for n := uint64(0); pausing.Err() == nil; n++ {
			next := c.since() + 5*time.Second
			c.inject(pausing, pauses[n%2], nil, rand.New(rand.NewPCG(c.seed, n)))
			retry.Sleep(pausing, next-c.since())
		}
	})
	lanes.Wait()
	done()
	others.Wait()
}
