package rabbit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
)

// Several messages go to the broker in one write. When the time limit of one of them has passed,
// none of them is sent. The position of that message does not matter.
func TestOneLateMessageStopsTheWrite(t *testing.T) {
	t.Parallel()
	const messages = 3
	for late := range messages + 1 { // the last round has no late message
		gate := &fencetest.Gate{}
		broker, sidecar := net.Pipe()
		received := make(chan string, 1)
		go func() {
			b, _ := io.ReadAll(broker)
			received <- string(b)
		}()
		var held []*session.Message
		for i := range messages {
			gate.Bound = time.Minute
			if i == late {
				gate.Bound = -time.Second
			}
			as, err := gate.Begin(context.Background(), fencetest.Ref("x", 1), []leaseclient.Commit{{ID: fmt.Sprint(i)}})
			require.NoError(t, err)
			held = append(held, &session.Message{Accepted: as[0]})
		}
		err := brokerWrite{frames: []byte("messages"), messages: held}.send(sidecar)
		_ = sidecar.Close()
		got := <-received
		if late < messages && (got != "" || !errors.Is(err, errLate)) {
			t.Errorf("message %d is late: sent %q, connection ended with %v", late, got, err)
		}
		if late == messages && (got != "messages" || err != nil) {
			t.Errorf("no message is late: sent %q, connection ended with %v", got, err)
		}
	}
}

func TestLateMessagesAreNotSent(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	s.gate.Bound = -time.Second
	conn, ch := s.worker()
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, ch.Confirm(false)) // a message without a confirm would get another Begin
	require.NoError(t, s.send(ch, "late"))
	soon(t, "the end of the connection", func() { <-gone })
	s.requireCommitsEnded()
	if got := s.received(); len(got) != 0 || len(s.gate.Abandoned()) != 1 {
		t.Errorf("%d messages were sent, %d abandoned", len(got), len(s.gate.Abandoned()))
	}
}

// TestLateCommitIsNotSent: the arrival bound is also checked before tx.commit is sent, since only
// that makes the messages visible.
func TestLateCommitIsNotSent(t *testing.T) {
	t.Parallel()
	s := newConfirming(t)
	ch := s.l.session.Open(1)
	action, refusal := s.l.session.SelectTransactions(ch)
	require.Equal(t, session.ActionSend, action, refusal)
	s.gate.Bound = -1
	as, err := s.gate.Begin(t.Context(), fencetest.Ref("x", 1), []leaseclient.Commit{{ID: "1"}})
	require.NoError(t, err)
	m := session.Outbound{Channel: ch, Message: &session.Message{Accepted: as[0]}}
	s.l.session.Add(ch, m.Message)
	var commit brokerWrite
	s.l.appendToWrite(&outbound{Outbound: m}, &brokerWrite{})
	s.l.appendToWrite(&outbound{Outbound: session.Outbound{Channel: ch, Step: session.StepCommit, DeadlineOf: m.Message}, bytes: []byte("commit")}, &commit)
	if held := commit.messages; !slices.Equal(held, []*session.Message{m.Message}) {
		t.Errorf("the write of the commit is held against %d messages", len(held))
	}
}
