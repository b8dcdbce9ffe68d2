package dispatch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

func TestOwnRequeueIsCommittedWithoutAReplyToTheWorker(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.SelectTransactions(o.ch)
	o.deliver("a1")
	o.forget()

	o.broker(cancel("c"))
	o.broker(method(wire.TxCommitOK))

	o.expect("the requeue takes effect at once", "worker: cancel c", "stop a1", "broker: cancel c no-wait", "broker: requeue 1", "broker: commit")
}

func TestSidecarSendsNothingDuringTheWorkersCommit(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.rule.LookAhead = 1
	o.SelectTransactions(o.ch)
	o.deliver("a1")
	tx, _ := o.Commit(o.ch)
	_, err := o.SendTransaction(o.ch, tx, nil, nil)
	require.NoError(t, err)
	o.forget()

	o.busy("a1")
	o.expect("the look-ahead waits")
	o.broker(method(wire.TxCommitOK))

	assert.Contains(t, o.lines, "broker: consume jobs as spare")
}

func TestOwnRequeueWaitsForAcknowledgementsThatTheBrokerHasNotCommitted(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(1))
	o.SelectTransactions(o.ch)
	o.deliver("a1")
	o.sendAnswer(ack(1))
	o.consume("jobs", "d")
	o.deliverMessage(message{name: "b1", consumer: "d"})

	o.broker(cancel("d"))
	o.consume("jobs", "e")
	assert.NotContains(t, o.lines, "broker: commit")
	o.forget()
	o.Rollback(o.ch)
	o.advance()

	o.expect("the worker's transaction has ended", "broker: requeue 2", "broker: commit")
}
