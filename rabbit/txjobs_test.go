package rabbit

import (
	"slices"
	"sync"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// transactedConsumer returns a worker's channel with transactions, and its jobs.
func (s *setup) transactedConsumer(prefetch int) (*amqp091.Connection, *amqp091.Channel, <-chan amqp091.Delivery) {
	s.t.Helper()
	conn, ch := s.transacted()
	must(s.t, ch.Qos(prefetch, 0, false))
	return conn, ch, consumes(s.t, ch, s.queue)
}

func TestJobKeepsItsLeaseUntilItsTransactionIsAccepted(t *testing.T) {
	t.Parallel()
	s, l := newFencedResultSetup(t)
	results := s.resultQueue()
	var leasesAtBegin []int
	s.gate.Refuse = func(leaseclient.Ref, []leaseclient.Commit) error {
		leasesAtBegin = append(leasesAtBegin, l.inUse())
		return nil
	}
	s.jobs("x", "x")
	conn, ch, msgs := s.transactedConsumer(1)
	first := gets(t, msgs, "0")

	must(t, first.Ack(false))
	must(t, ch.TxRollback())
	assert.Empty(t, s.gate.Begun())
	must(t, first.Ack(false))
	must(t, sendResult(ch, "amq.direct", results, "result"))
	must(t, ch.TxCommit())

	require.Len(t, s.gate.Begun(), 1, "the result and the acknowledgement are accepted together")
	assert.Len(t, s.gate.Begun()[0], 2)
	assert.Equal(t, []int{1}, leasesAtBegin)
	assert.Equal(t, []string{"result"}, s.drain(results))
	must(t, gets(t, msgs, "1").Ack(false))
	must(t, ch.TxCommit())
	s.nothingLeft(conn)
	s.requireCommitsEnded()
}

func TestSidecarRequeuesAJobWithoutCommittingTheWorkersTransaction(t *testing.T) {
	t.Parallel()
	s, l := newFencedResultSetup(t)
	results := s.resultQueue()
	l.occupy("y", true)
	s.jobs("y", "x")
	conn, ch, msgs := s.transactedConsumer(1)
	must(t, gets(t, msgs, "1").Ack(false))
	must(t, sendResult(ch, "amq.direct", results, "rolled back"))

	must(t, ch.Cancel("c", false))
	s.queueHas(1, 0)
	must(t, ch.TxRollback())

	must(t, ch.Close())
	s.queueHas(2, 0)
	assert.ElementsMatch(t, []string{"0", "1"}, s.left(conn))
	assert.Empty(t, s.drain(results))
}

func TestTransactionOfAJobThatLostItsLease(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T) (s *setup, ch *amqp091.Channel, msgs <-chan amqp091.Delivery, results string, lose func()) {
		s, l := newFencedResultSetup(t)
		s.jobs("x")
		_, ch, msgs = s.transactedConsumer(1)
		must(t, gets(t, msgs, "0").Ack(false))
		return s, ch, msgs, s.resultQueue(), func() {
			l.lose(s.server, l.leases.Refs[0])
			leasetest.Eventually(t, "the job is redelivered to the sidecar", func() bool { return len(l.jobs.Status()) == 2 })
		}
	}

	t.Run("with a publish is refused", func(t *testing.T) {
		s, ch, _, results, lose := start(t)
		must(t, sendResult(ch, "", results, "unfenced"))
		lose()

		refusedWith(t, ch.TxCommit(), amqp091.PreconditionFailed, "lease_lost")

		assert.Len(t, s.await(1), 1)
		assert.Empty(t, s.drain(results))
	})
	t.Run("without a publish keeps the channel", func(t *testing.T) {
		_, ch, msgs, _, lose := start(t)
		lose()

		must(t, ch.TxCommit())

		assert.True(t, gets(t, msgs, "0").Redelivered)
	})
}

func TestRefusedTransactionRequeuesItsJob(t *testing.T) {
	t.Parallel()
	s, l := newFencedResultSetup(t)
	results := s.resultQueue()
	s.jobs("x")
	_, ch, msgs := s.transactedConsumer(1)
	must(t, gets(t, msgs, "0").Ack(false))
	must(t, sendResult(ch, "amq.direct", results, "stale"))
	s.lost.Store(true)

	refusedWith(t, ch.TxCommit(), amqp091.PreconditionFailed, "lease_lost")

	assert.Len(t, s.await(1), 1)
	assert.Empty(t, s.drain(results))
	leasetest.Eventually(t, "the lease is released", func() bool { return l.inUse() == 0 })
}

func TestTransactionWithoutPublishesAcknowledgesSeveralKeys(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	s.jobs("x", "y", "z")
	conn, ch, msgs := s.transactedConsumer(3)
	gets(t, msgs, "0")
	gets(t, msgs, "1")

	must(t, gets(t, msgs, "2").Ack(true))
	must(t, ch.TxCommit())

	s.nothingLeft(conn)
	s.requireCommitsEnded()
}

func TestRefusedAcknowledgementInATransactionRunsTheJobAgain(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	s.jobs("x")
	conn, ch, msgs := s.transactedConsumer(1)
	must(t, gets(t, msgs, "0").Ack(false))
	s.lost.Store(true)
	must(t, ch.TxCommit())
	s.lost.Store(false)

	must(t, gets(t, msgs, "0").Ack(false))
	must(t, ch.TxCommit())

	s.nothingLeft(conn)
}

// Each commit waits for the earlier publishes on the other connection, but not for that connection's commit.
func TestTwoConnectionsCommitTheirJobsAtTheSameTime(t *testing.T) {
	t.Parallel()
	s, l := newFencedResultSetup(t)
	for range 10 {
		var commits []*amqp091.Channel
		for _, key := range []string{"x", "y"} {
			s.jobs(key)
			_, ch := s.transacted()
			must(t, s.polls(ch).Ack(false))
			commits = append(commits, ch)
		}

		var wg sync.WaitGroup
		for _, ch := range commits {
			wg.Go(func() { assert.NoError(t, ch.TxCommit()) })
		}
		wg.Wait()

		waits := func(j jobs.Status) bool { return j.State != jobs.InHand }
		require.False(t, slices.ContainsFunc(l.jobs.Status(), waits), "a job runs again")
	}
}

func TestAcknowledgementsOfATransactionAreBounded(t *testing.T) {
	t.Parallel()
	l := &loop{transactions: openTransactions{1: make([]command, dispatch.MaxUnacked)}}

	out := l.deferAcks([]command{{channel: 1, method: wire.BasicAck}})

	require.Len(t, out, 1)
	assert.Equal(t, leaseclient.CodeTooLarge, leaseclient.CodeOf(out[0].dropErr))
	assert.Empty(t, l.transactions[1])
}

func TestLateSelectKeepsThePrefetchAndTheDeliveryTags(t *testing.T) {
	t.Parallel()
	s, _ := newFencedResultSetup(t)
	results := s.resultQueue()
	s.jobs("x", "y", "z")
	_, ch := s.worker()
	must(t, ch.Qos(1, 0, false))
	first := s.polls(ch)
	must(t, sendResult(ch, "amq.direct", results, "result"))
	must(t, first.Ack(false))

	must(t, ch.Tx())

	second := gets(t, consumes(t, ch, s.queue), "1")
	assert.Equal(t, first.DeliveryTag+1, second.DeliveryTag)
	s.queueHas(1, 1)
	must(t, second.Ack(false))
	must(t, ch.TxCommit())
	s.queueHas(0, 1)
	assert.Equal(t, []string{"result"}, s.drain(results))
}
