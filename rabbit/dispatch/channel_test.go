package dispatch

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// closeCausedBy returns the broker's channel.close because of a method.
func closeCausedBy(m wire.Method) wire.Frame {
	return wire.Close{Code: 404, Method: m}.Append(nil, 1, wire.ChannelClose)
}

func TestWorkerThatLeavesEndsItsChannelsAndJobs(t *testing.T) {
	for name, leave := range map[string]func(*testLoop){
		"the worker closes the connection": (*testLoop).EndAllChannels,
		"the broker closes the connection": (*testLoop).HandleBrokerClose,
		"the worker closes the channel":    func(o *testLoop) { o.HandleWorkerClose(1) },
		"the broker closes the channel":    func(o *testLoop) { o.broker(closeCausedBy(0)) },
		"the sidecar closes the channel":   func(o *testLoop) { o.Refuse(o.ch) },
		"the connection ends":              func(o *testLoop) { o.MarkBrokerLost(); o.End() },
	} {
		t.Run(name, func(t *testing.T) {
			o := consuming(t, "jobs", consumerPrefetch(2))
			o.handOut("a1")
			o.deliver("b1")
			leave(o)
			o.advance()
			assert.Contains(t, o.lines, "stop b1", "the wait for the lease ends")
			o.forget()
			o.grant("b1")
			if !o.BrokerLost() {
				o.deliver("c1")
			}
			o.expect("the worker gets nothing more")
			o.expectCalls("a1", "HandOut", "Requeuing", "Abandon")
			o.expectCalls("b1", "Requeuing", "Abandon")
			assert.False(t, o.HasJobs(), "jobs are left")
			assert.Zero(t, o.JobBytes(), "memory is left")
		})
	}
}

func TestCloseIsGracefulOnlyWhenTheWorkerCancelsAndCloses(t *testing.T) {
	for name, c := range map[string]struct {
		before  func(*testLoop)
		resigns bool
	}{
		"no cancel":                  {func(*testLoop) {}, false},
		"the worker cancels":         {func(o *testLoop) { o.request(cancel("c")) }, true},
		"the worker cancels twice":   {func(o *testLoop) { o.request(cancel("c")); o.request(cancel("c")) }, true},
		"the broker cancels instead": {func(o *testLoop) { o.broker(cancel("c")); o.request(cancel("c")) }, false},
	} {
		o := consuming(t, "jobs", consumerPrefetch(3))
		o.consume("plain", "p")
		o.handOut("a1")
		o.deliver("-1")
		o.deliverMessage(message{name: "p1", consumer: "p"})
		c.before(o)
		Of(o.ch).RecordGracefulClose()
		o.HandleWorkerClose(1)
		assert.Equal(t, c.resigns, o.jobs["a1"].calls[1] == "Resign", "%s: the job resigns", name)
	}
}

func TestChannelsWithHeldDeliveriesComeInOrder(t *testing.T) {
	o := newTestLoop(t)
	for id := range uint16(20) {
		if ch := o.Open(id + 1); id%2 == 0 {
			Of(ch).HandleRequest(wire.AppendGet(nil, id+1, "jobs"))
		}
	}
	var ids []uint16
	for _, ch := range o.Renumbered() {
		ids = append(ids, ch.ID())
	}
	assert.Equal(t, []uint16{1, 3, 5, 7, 9, 11, 13, 15, 17, 19}, ids, "the channels that the owner advances")
}

func TestRollbackLetsTheWorkerAcknowledgeAgain(t *testing.T) {
	o := consuming(t, "fenced", consumerPrefetch(0))
	o.SelectTransactions(o.ch)
	o.deliver("a1", "b1", "c1")
	for _, tag := range []uint64{2, 1} {
		group := Of(o.ch).SplitAck(ack(tag))[0].Group
		way, _ := o.Acknowledge(1, &session.Message{Ack: true}, session.Admitted)
		o.Done(group)
		require.Equal(t, session.ActionSend, way, "the broker holds an acknowledgement without a commit")
	}
	o.Rollback(o.ch)
	assert.Equal(t, []string{"a", "b", "c"}, keysOf(Of(o.ch).SplitAck(ackUpTo(3))), "the leases after the rollback")
}

// TestLossesComeInTheOrderOfTheirChannels: the order of a map must not reach the owner.
func TestLossesComeInTheOrderOfTheirChannels(t *testing.T) {
	s, sess := New(Rules{FencesAnyAcks: func() bool { return false }}, session.Rules{})
	var want, got []uint16
	for id := range uint16(100) {
		Of(sess.Open(id+1)).started, want = 1, append(want, id+1)
	}
	for _, l := range s.LeaseLost(leaseclient.Ref{}, true) {
		got = append(got, l.ID)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the channels are closed in the order %v", got)
	}
}
