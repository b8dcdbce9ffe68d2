package clients

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	stressTargets = 8
	// openJobs is how many jobs wait or run at a time.
	openJobs = 12
	// successorWait is how long a careless run waits for the next run of its target, to write behind it.
	successorWait = 3 * time.Second
)

// stressJob writes, works for a while, and writes again. The test directs each of its runs; see [harness.Library].
type stressJob struct {
	target string
	work   time.Duration
	// careless is set if a stale attempt writes before it looks at its job.
	careless bool
	settle   func()
}

// sendJobs keeps some jobs open until there are enough. The result ends all runs.
func (x *stress) sendJobs(rng *rand.Rand) (stop func()) {
	ctx, cancel := context.WithCancel(x.T.Context())
	var parts sync.WaitGroup
	parts.Go(func() {
		for retry.Sleep(ctx, 50*time.Millisecond) && !x.enough.Load() {
			if x.open.Load() >= openJobs {
				continue
			}
			x.open.Add(1)
			x.jobs++
			j := stressJob{
				target: fmt.Sprint("t", rng.IntN(stressTargets)), work: time.Second + upTo(rng, 3*time.Second), careless: rng.IntN(3) == 0,
				settle: sync.OnceFunc(func() { x.open.Add(-1) }),
			}
			director, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
			if !assert.NoError(x.T, err) {
				return
			}
			context.AfterFunc(ctx, func() { _ = director.Close() })
			x.queue(j.target, director.Addr())
			parts.Go(func() {
				for conn, err := director.Accept(); err == nil; conn, err = director.Accept() {
					parts.Go(func() { x.direct(ctx, j, conn) })
				}
			})
		}
	})
	return func() {
		cancel()
		parts.Wait()
	}
}

// queue sends a job that every kind of worker can read. Celery takes its arguments from the field args.
func (x *stress) queue(key string, director net.Addr) {
	_, port, _ := net.SplitHostPort(director.String())
	id := leaseclient.NewID("task")
	fields := fmt.Sprintf(`"target":%q,"director":%q`, key, port)
	assert.NoError(x.T, x.Channel.Publish("", x.Queue+"-jobs", false, false, amqp091.Publishing{
		Headers:     amqp091.Table{"target": key, "task": "work", "id": id, "lang": "py"},
		ContentType: "application/json", ContentEncoding: "utf-8", CorrelationId: id, DeliveryMode: amqp091.Persistent,
		Body: fmt.Appendf(nil, `{%s,"args":[{%[1]s}],"kwargs":{}}`, fields),
	}))
}

// stressAttempt is one run of a [stressJob].
type stressAttempt struct {
	*stress
	stressJob
	lease   *leaseRecord
	replica *replica
	conn    net.Conn
	// answers is closed when the run has ended by itself. owed counts the answers that the test has not read.
	answers chan string
	owed    int
}

// direct leads one run to its end.
func (x *stress) direct(ctx context.Context, j stressJob, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	lines := bufio.NewScanner(conn)
	lines.Scan()
	var pid int
	var token int64
	_, _ = fmt.Sscan(lines.Text(), &pid, &token)
	group, err := syscall.Getpgid(pid)
	at := slices.IndexFunc(x.replicas, func(r *replica) bool { return r.group == group })
	if err != nil || at < 0 {
		return // the process has exited
	}
	r := &stressAttempt{stress: x, stressJob: j, replica: x.replicas[at], conn: conn, answers: make(chan string, 8)}
	r.lease = x.recordAttempt(grant{j.target, token}, r.replica)
	defer x.recordEnd(r.lease)
	go func() {
		defer close(r.answers)
		for lines.Scan() {
			r.answers <- lines.Text()
		}
	}()

	switch {
	case r.write() && r.work(j.work) && r.write():
		j.settle()
	case !r.awaitLoss():
		// A worker acknowledges a job that has failed, so this one may never run again.
		x.failed.Add(1)
		j.settle()
	case j.careless || r.replica.frozen.Load():
		r.writeLate(ctx)
	default:
		r.awaitStop(ctx)
	}
}

// send sends a command, and does not wait for its answer.
func (r *stressAttempt) send(command string) {
	r.owed++
	fmt.Fprintln(r.conn, command)
}

// sendWriteCommands orders a document and a fenced message. A task of Celery first sends a message that no rule fences, like a subtask.
func (r *stressAttempt) sendWriteCommands() {
	r.recordWrite(r.lease, r.replica)
	if r.replica.kind == "Celery" {
		r.send("send " + r.target + " " + r.unfenced)
	}
	r.send("write " + r.target)
}

// receive returns the answer to the last command, or "" if the run has ended, or until is closed before.
func (r *stressAttempt) receive(until <-chan struct{}) (answer string) {
	for ; r.owed > 0; r.owed-- {
		select {
		case answer = <-r.answers:
			if answer == "cancelled" {
				r.recordNotified(r.lease)
			}
		case <-until:
			return ""
		}
	}
	return answer
}

// write reports whether the run has stored a document. Like a worker, it tries again after an outage.
func (r *stressAttempt) write() bool {
	for {
		r.sendWriteCommands()
		status, err := strconv.Atoi(r.receive(r.lease.lost))
		if err != nil || status < 500 || !r.work(300*time.Millisecond) {
			return status == 201
		}
	}
}

// work reports whether the run has lasted for a time without a loss.
func (r *stressAttempt) work(length time.Duration) bool {
	select {
	case <-time.After(length):
		return true
	case <-r.lease.lost:
		return false
	}
}

// awaitLoss reports whether a run that cannot go on is lost. A refusal can overtake the sidecar's event.
func (r *stressAttempt) awaitLoss() bool { return !r.work(successorWait) }

func (r *stressAttempt) writeLate(ctx context.Context) {
	r.sendWriteCommands()
	r.receive(ctx.Done())
	for limit := time.Now().Add(successorWait); !r.isReplaced(r.lease) && time.Now().Before(limit); {
		time.Sleep(50 * time.Millisecond) // paces the polling
	}
	r.sendWriteCommands()
	r.receive(ctx.Done())
}

// awaitStop waits until the library cancels the run, or ends its process.
func (r *stressAttempt) awaitStop(ctx context.Context) {
	patience, cancel := context.WithTimeout(ctx, harness.FaultTimeout)
	defer cancel()
	inWrite := r.owed > 0
	for r.send("check"); r.receive(patience.Done()) == "ok"; r.send("check") {
		time.Sleep(10 * time.Millisecond) // paces the polling
	}
	took, announced := r.recordStop(r.lease)
	if took > time.Second {
		r.T.Logf("%s has stopped the run %v after %v; in a write: %t, announced: %t", r.replica.kind, r.lease.grant, took, inWrite, announced)
	}
	// The workers' writes do not look at their jobs, so that they can come too late.
	if announced && !inWrite {
		assert.NotErrorIs(r.T, patience.Err(), context.DeadlineExceeded, "%s does not stop the stale attempt %v", r.replica.kind, r.lease.grant)
	}
}
