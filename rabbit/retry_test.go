package rabbit

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// noRequeues is a queue that drops a message at its first return.
func noRequeues() amqp091.Table {
	return amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": int32(0)}
}

// markForRetry fails a write of the jobs at the worker.
func (s *setup) markForRetry() { s.server.opts.Jobs.WriteFailed(jobs.FailedWrite{}) }

func TestJobMarkedForRetryIsRetriedWhateverTheWorkerAnswers(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string]func(amqp091.Delivery) error{
		"ack":             func(d amqp091.Delivery) error { return d.Ack(false) },
		"ack of several":  func(d amqp091.Delivery) error { return d.Ack(true) },
		"reject":          func(d amqp091.Delivery) error { return d.Reject(false) },
		"nack to requeue": func(d amqp091.Delivery) error { return d.Nack(false, true) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, _ := newJobSetup(t, "", noRequeues())
			s.jobs("x", "x")
			conn, ch := s.worker()
			msgs := consumes(t, ch, s.queue)
			first := gets(t, msgs, "0")
			s.markForRetry()
			must(t, answer(first))
			again := gets(t, msgs, "0")
			if first.Redelivered || !again.Redelivered {
				t.Errorf("redelivered is %v at the first run, and %v at the second", first.Redelivered, again.Redelivered)
			}
			must(t, again.Ack(false))
			does(t, msgs, 1)
			s.nothingLeft(conn)
		})
	}
}

func TestJobOfAGetMarkedForRetryIsRetried(t *testing.T) {
	t.Parallel()
	s, _ := newJobSetup(t, "", noRequeues())
	s.jobs("x")
	_, ch := s.worker()
	for range 2 {
		d := s.polls(ch)
		s.markForRetry()
		must(t, d.Ack(false))
	}
}

func TestJobMarkedForRetryIsRequeuedIfItsMessageWasNotKept(t *testing.T) {
	t.Parallel()
	s, _ := newJobSetup(t, "", nil)
	for _, target := range []string{"x", "y", "z"} {
		s.large(target, 1, dispatch.MaxKeptBytes/3)
	}
	_, msgs := s.consumer(3, false)
	soon(t, "two runs of each job", func() {
		<-msgs
		<-msgs
		last := <-msgs
		s.markForRetry()
		assert.NoError(t, last.Ack(true), "acknowledge")
		for range 3 {
			if d := <-msgs; !d.Redelivered {
				t.Error("a job has not come again")
			}
		}
	})
}

func TestResendingARefusedMessageAvoidsTheRetry(t *testing.T) {
	t.Parallel()
	for name, second := range map[string]struct {
		body, part string
		runsAgain  bool
	}{
		"the same message": {"result", "1", false},
		"another body":     {"another result", "1", true},
		"another header":   {"result", "2", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, out := newResultSetup(t, slowly)
			var refused atomic.Bool
			s.gate.Refuse = func(_ leaseclient.Ref, commits []leaseclient.Commit) error {
				if settle.IsAck(commits[0].Effect) || refused.Swap(true) {
					return nil
				}
				return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
			}
			s.jobs("x", "x")
			ch, msgs := s.consumer(1, false)
			must(t, ch.Confirm(false))
			d := gets(t, msgs, "0")
			for _, m := range [][2]string{{"result", "1"}, {second.body, second.part}} {
				message := amqp091.Publishing{Headers: amqp091.Table{"target": "x", "part": m[1]}, Body: []byte(m[0])}
				confirm, err := ch.PublishWithDeferredConfirm("", out, false, false, message)
				must(t, err)
				confirm.Wait()
			}
			must(t, d.Ack(false))
			if second.runsAgain {
				does(t, msgs, 0)
			}
			does(t, msgs, 1)
		})
	}
}

func TestJobIsKeptWhenItsLeaseExpiresInAnOutage(t *testing.T) {
	t.Parallel()
	s, l := newJobSetup(t, "", noRequeues())
	s.jobs("x", "x")
	_, msgs := s.consumer(2, false)
	first := gets(t, msgs, "0")
	l.jobs.RecordExpiryInOutage(l.leases.Refs[0])
	l.lose(s.server, l.leases.Refs[0])
	must(t, first.Ack(false))
	does(t, msgs, 0, 1)
}

func TestAcknowledgementWaitsBehindEarlierMessagesOfItsJob(t *testing.T) {
	t.Parallel()
	s, _ := newJobSetup(t, "", noRequeues())
	var attempts atomic.Int64
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		if attempts.Add(1) > 3 {
			return nil
		}
		return &leaseclient.Error{Code: leaseclient.CodeDeadlineExceeded, Op: "begin"}
	}
	s.jobs("x", "x")
	_, msgs := s.consumer(1, false)
	does(t, msgs, 0, 1)
}

func TestLateAcceptanceKeepsTheConnectionOfAJob(t *testing.T) {
	t.Parallel()
	s, _ := newJobSetup(t, "", noRequeues())
	s.server.opts.Timeout = time.Second
	s.gate.Bound = -1
	s.jobs("x")
	_, msgs := s.consumer(1, false)
	must(t, gets(t, msgs, "0").Ack(false))
	gets(t, msgs, "0")
}

func TestCloseWaitsForTheRequeueOfHeldJobs(t *testing.T) {
	t.Parallel()
	s, l := newJobSetup(t, "", amqp091.Table{"x-queue-type": "quorum"})
	l.occupy("x", true)
	s.jobs("x", "x")
	_, ch := s.worker()
	consumes(t, ch, s.queue)
	leasetest.Eventually(t, "the sidecar holds the jobs", func() bool { return len(l.jobs.Status()) == 2 })
	start := time.Now()
	must(t, ch.Cancel("c", false))
	must(t, ch.Close())
	assert.GreaterOrEqual(t, time.Since(start), requeueWait, "the time that the queue gets for the requeue")
}

func TestResendInTheBatchOfTheAcknowledgementAvoidsTheRetry(t *testing.T) {
	t.Parallel()
	var refused atomic.Bool
	gate := &fencetest.Gate{Refuse: func(leaseclient.Ref, []leaseclient.Commit) error {
		if refused.Swap(true) {
			return nil
		}
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
	}}
	d := consuming(t, gate, byRoutingKey, "by_rules", nil)
	d.delivers("jobs", jobOfX, nil)
	assert.Equal(t, "worker basic.nack 1 1", d.sends(message("x")).String())
	assert.Equal(t, "broker basic.publish 1, broker basic.ack 1 1", d.sends(message("x"), ackFrame(1)).String())
}

func TestMetricsCountEachFencedWriteOnce(t *testing.T) {
	t.Parallel()
	var accepted atomic.Int64
	d := consuming(t, nil, `{exchange: "", routing_key: free, fence: off}, `+byRoutingKey, "by_rules", func(o *Options) {
		o.OnResult = func(fence.WriteResult) { accepted.Add(1) }
	})
	d.delivers("jobs", jobOfX, nil)
	d.delivers("jobs", `{"target": "y"}`, nil)
	counted := func(frames []byte) int64 {
		d.sends(frames)
		return accepted.Swap(0)
	}
	assert.EqualValues(t, 0, counted(message("free")), "an unfenced message")
	assert.EqualValues(t, 1, counted(message("x")), "a fenced message")
	assert.EqualValues(t, 1, counted(ackFrame(1)), "an acknowledgement")
	assert.EqualValues(t, 0, counted(wire.Ack{Tag: 2, Requeue: true}.Append(nil, 1, wire.BasicNack)), "a requeue")
}

// requeueCounter counts how often jobs are told that their messages are requeued.
type requeueCounter struct {
	jobs.Scheduler
	requeues atomic.Int64
}

type countedJob struct {
	jobs.Job
	of *requeueCounter
}

func (c *requeueCounter) Add(r jobs.Request) jobs.Job { return countedJob{c.Scheduler.Add(r), c} }

func (j countedJob) RecordRequeue() {
	j.of.requeues.Add(1)
	j.Job.RecordRequeue()
}

func TestJobKeepsItsPositionOnlyIfItsAcknowledgementDoesNotReachTheBroker(t *testing.T) {
	t.Parallel()
	for code, requeued := range map[leaseclient.Code]bool{"": false, leaseclient.CodeTooLarge: true} {
		jobs := &requeueCounter{}
		d := consuming(t, refusing(map[string]leaseclient.Code{"x": code}), "", "by_rules", func(o *Options) { jobs.Scheduler, o.Jobs = o.Jobs, jobs })
		d.delivers("jobs", jobOfX, nil)
		d.sends(ackFrame(1))
		assert.Equal(t, requeued, jobs.requeues.Load() > 0, "after the refusal %q", code)
	}
}
