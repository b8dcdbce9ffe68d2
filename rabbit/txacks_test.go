package rabbit

import (
	"sync/atomic"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

func TestAcknowledgementOfAllInATransactionCoversNoLaterJob(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	s.jobs("x", "y", "z")
	conn, ch := s.transacted()
	s.polls(ch)
	must(t, s.polls(ch).Ack(false))
	must(t, ch.Ack(0, true))
	must(t, ch.Ack(0, true)) // covers nothing
	s.polls(ch)

	must(t, ch.TxCommit())

	must(t, ch.Close())
	s.queueHas(1, 0)
	assert.Equal(t, []string{"2"}, s.left(conn))
}

func TestRequeuedJobKeepsItsLeaseUntilItsTransactionIsAccepted(t *testing.T) {
	t.Parallel()
	s, l := newFencedResultSetup(t)
	results := s.resultQueue()
	var leasesAtBegin []int
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		leasesAtBegin = append(leasesAtBegin, l.inUse())
		return nil
	}
	s.jobs("x")
	_, ch, msgs := s.transactedConsumer(1)
	job := gets(t, msgs, "0")
	must(t, sendResult(ch, "amq.direct", results, "error report"))
	must(t, job.Nack(false, true))

	must(t, ch.TxCommit())

	assert.Equal(t, []int{1}, leasesAtBegin)
	assert.Equal(t, []string{"error report"}, s.drain(results))
	assert.True(t, gets(t, msgs, "0").Redelivered)
}

// The first rejection is accepted and sent, but its commit never follows.
func TestRefusedTransactionWithoutPublishesKeepsTheConnection(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	s.gate.Refuse = func(ref leaseclient.Ref, _ []leaseclient.Commit) error {
		if ref.Identity.TargetID == "y" {
			return &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "begin"}
		}
		return nil
	}
	s.jobs("x", "y")
	conn, ch, msgs := s.transactedConsumer(2)
	must(t, gets(t, msgs, "0").Reject(false))
	must(t, gets(t, msgs, "1").Reject(false))

	refusedWith(t, ch.TxCommit(), amqp091.PreconditionFailed, string(leaseclient.CodeAccessDenied))

	s.queueHas(2, 0)
	s.requireCommitsEnded()
	_, err := conn.Channel()
	assert.NoError(t, err)
}

// requeueWatcher notes whether any job has recorded a requeue, which preserves the job's position.
type requeueWatcher struct {
	jobs.Scheduler
	recorded atomic.Bool
}

func (w *requeueWatcher) Add(r jobs.Request) jobs.Job { return watchedJob{w.Scheduler.Add(r), w} }

type watchedJob struct {
	jobs.Job
	w *requeueWatcher
}

func (j watchedJob) RecordRequeue() {
	j.w.recorded.Store(true)
	j.Job.RecordRequeue()
}

func TestJobKeepsItsPositionIfAnUnknownTagFailsItsTransaction(t *testing.T) {
	t.Parallel()
	for name, tag := range map[string]uint64{"double ack": 1, "unknown tag": 99} {
		t.Run(name, func(t *testing.T) {
			s, _ := newFencedResultSetup(t)
			requeues := &requeueWatcher{Scheduler: s.server.opts.Jobs}
			s.server.opts.Jobs = requeues
			s.jobs("x")
			conn, ch, msgs := s.transactedConsumer(1)
			must(t, gets(t, msgs, "0").Ack(false))
			must(t, ch.Ack(tag, false))

			refusedWith(t, ch.TxCommit(), amqp091.PreconditionFailed, "unknown delivery tag")

			s.queueHas(1, 0)
			_, err := conn.Channel()
			must(t, err)
			assert.Empty(t, s.gate.Begun(), "the valid acknowledgement must not be accepted")
			assert.True(t, requeues.recorded.Load(), "the job records its requeue")
		})
	}
}

// A worker can send such a tag by mistake, for example one that it received on an earlier channel.
func TestAcknowledgementOfAFutureTagInATransactionCoversNoLaterJob(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	s.jobs("x", "y")
	_, ch := s.transacted()
	must(t, ch.Ack(s.polls(ch).DeliveryTag+1, false))
	s.polls(ch)

	refusedWith(t, ch.TxCommit(), amqp091.PreconditionFailed, "unknown delivery tag 2")

	s.queueHas(2, 0)
}

// The job is back in its queue, so its result must not be committed.
func TestRecoverAfterAnAcknowledgementOfAllRefusesTheTransaction(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	results := s.resultQueue()
	s.jobs("x")
	_, ch := s.transacted()
	s.polls(ch)
	must(t, sendResult(ch, "", results, "result"))
	must(t, ch.Ack(0, true))
	must(t, ch.Recover(true)) //nolint:staticcheck // workers still use it

	refusedWith(t, ch.TxCommit(), amqp091.PreconditionFailed, "unknown delivery tag")

	s.queueHas(1, 0)
	assert.Empty(t, s.drain(results))
}
