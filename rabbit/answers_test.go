package rabbit

import (
	"slices"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// TestReturnedMessageMayBeSentAgain: when a repeatable message could not be routed, the worker may
// send it again under the same id.
func TestReturnedMessageMayBeSentAgain(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	if err := ch.Confirm(false); err != nil {
		t.Fatal(err)
	}
	returned := ch.NotifyReturn(make(chan amqp091.Return, 2))
	for _, tc := range []struct {
		key  string
		want leaseclient.Outcome
	}{{"no-such-" + s.queue, leaseclient.OutcomeCancelled}, {s.queue, leaseclient.OutcomeConfirmed}} {
		if !confirm(t, ch, func() (*amqp091.DeferredConfirmation, error) {
			return ch.PublishWithDeferredConfirmWithContext(t.Context(), "", tc.key, true, false, amqp091.Publishing{
				MessageId: leaseclient.NewID("m"), Headers: amqp091.Table{headerIdempotent: true}, Body: []byte("x"),
			})
		}) {
			t.Error("not confirmed")
		}
		s.closed()
		all := s.gate.Begun()
		last := all[len(all)-1] // the first commit names the connection
		if o, _ := s.gate.Outcome(last[1].ID); o != tc.want {
			t.Errorf("for %s it ended as %s, want %s", tc.key, o, tc.want)
		}
	}
	if len(returned) != 1 {
		t.Errorf("%d messages came back", len(returned))
	}
}

// TestBothCloseAChannel: the sidecar wants to close a channel over one message, and waits for the
// broker's answer to an earlier one. The broker closes the channel over that earlier one.
func TestBothCloseAChannel(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: tenant, program_id: program, actor_name: actor, target_namespace: ns}
rabbit:
  rules:
    - {exchange: no-such-exchange, identity: {target_id: held}}
    - {exchange: "", identity: {target_id: not-held}}
`), policy.ParseOptions{})
	if err != nil {
		t.Fatal(err)
	}
	d, err := p.ResolvePublish(policy.Publish{Exchange: "no-such-exchange"})
	if err != nil {
		t.Fatal(err)
	}
	s.policy = p
	s.leases.Refs[0].Identity, s.leases.Refs[0].LockKey = d.Identity, d.Identity.LockKey()
	w := s.byHand(upstream.InitialFrame - stampRoom)
	if _, err := w.Write(openFrame(5)); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Expect(wire.ChannelOpenOK); err != nil {
		t.Fatal(err)
	}
	for range 20 {
		if _, err := w.Write(slices.Concat(publishFrames(5, "no-such-exchange", "", []byte("first")), publishFrames(5, "", s.queue, []byte("stale")))); err != nil {
			t.Fatal(err)
		}
		if f, err := w.Next(); err != nil || f.Method() != wire.ChannelClose {
			t.Fatalf("%q %v", f, err)
		}
		if _, err := w.Write(slices.Concat(closeOKFrame(5), openFrame(5))); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Expect(wire.ChannelOpenOK); err != nil {
			t.Fatalf("the connection does not live on: %v", err)
		}
	}
	s.closed()
}

// TestLateCommitIsNotSent: the arrival bound is also checked before tx.commit is sent, since only
// that makes the messages visible.
func TestLateCommitIsNotSent(t *testing.T) {
	t.Parallel()
	s := newConfirming(t)
	ch := s.l.session.Open(1)
	if way, refusal := s.l.session.SelectTransactions(ch); way != session.Sends {
		t.Fatal(refusal)
	}
	s.gate.Bound = -1
	as, err := s.gate.Begin(t.Context(), fencetest.Ref("x", 1), []leaseclient.Commit{{ID: "1"}})
	if err != nil {
		t.Fatal(err)
	}
	m := session.Outbound{Channel: ch, Message: &session.Message{Accepted: as[0]}}
	s.l.session.Add(ch, m.Message)
	var commit brokerWrite
	s.l.place(&outbound{Outbound: m}, &brokerWrite{})
	s.l.place(&outbound{Outbound: session.Outbound{Channel: ch, Step: session.Commits, Due: m.Message}, bytes: []byte("commit")}, &commit)
	if held := commit.messages; !slices.Equal(held, []*session.Message{m.Message}) {
		t.Errorf("the write of the commit is held against %d messages", len(held))
	}
}

// TestWorkerAndBrokerCloseAChannel: both close the channel at the same time. The broker must get
// the worker's answer, or it keeps the number of the channel.
func TestWorkerAndBrokerCloseAChannel(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	w := s.byHand(upstream.InitialFrame - stampRoom)
	for range 20 {
		if _, err := w.Write(openFrame(5)); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Expect(wire.ChannelOpenOK); err != nil {
			t.Fatalf("the number cannot be used again: %v", err)
		}
		if _, err := w.Write(slices.Concat(publishFrames(5, "no-such-exchange", "", []byte("m")), closeFrame(5))); err != nil {
			t.Fatal(err)
		}
		// A slow worker gets both frames of the broker before it answers.
		for _, m := range []wire.Method{wire.ChannelClose, wire.ChannelCloseOK} {
			if f, err := w.Next(); err != nil || f.Method() != m {
				t.Fatalf("%q %v", f, err)
			}
		}
		if _, err := w.Write(closeOKFrame(5)); err != nil {
			t.Fatal(err)
		}
	}
	s.closed()
}
