package rabbit

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// TestRepeatableMessagesLogTheirPresenceQueue: an entry of the log names the connection of repeatable
// messages, and ends with the last of them. That also holds for the largest transaction that the
// store takes.
func TestRepeatableMessagesLogTheirPresenceQueue(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.transacted()
	for _, n := range []int{1, session.MaxTxMessages} {
		before := len(s.gate.Begun())
		for range n {
			require.NoError(t, ch.PublishWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{
				MessageId: leaseclient.NewID("m"), Headers: amqp091.Table{headerIdempotent: true},
			}))
		}
		require.NoError(t, ch.TxCommit())
		s.requireCommitsEnded()
		var all []leaseclient.Commit
		for _, b := range s.gate.Begun()[before:] {
			if all = append(all, b...); len(b) > session.MaxTxMessages {
				t.Errorf("%d commits were begun together", len(b))
			}
		}
		_, queue, _, ok := settle.DecodePresenceEntry(all[0].Effect)
		if len(all) != n+1 || !ok || !strings.HasPrefix(queue, "fencerider.presence.") {
			t.Errorf("%d commits for %d messages, and the first one names %q", len(all), n, queue)
		}
		if o, _ := s.gate.Outcome(all[0].ID); o != leaseclient.OutcomeCancelled {
			t.Errorf("the entry with the name ended as %s", o)
		}
	}
	if got := len(s.received()); got != 1+session.MaxTxMessages {
		t.Errorf("%d messages have arrived", got)
	}
}

func TestRejectedMessageWithoutConfirmsIsLogged(t *testing.T) {
	t.Parallel()
	core, lines := observer.New(zap.WarnLevel)
	s := newSetup(t, func(o *Options) { o.Logger = zap.New(core) })
	full, err := s.direct.QueueDeclare("", false, false, true, false, amqp091.Table{"x-max-length": int32(0), "x-overflow": "reject-publish"})
	require.NoError(t, err)
	_, ch := s.worker()
	require.NoError(t, ch.PublishWithContext(t.Context(), "", full.Name, false, false, amqp091.Publishing{}))
	// The close of a channel waits for the broker's answers.
	must(t, ch.Close())
	if lines.FilterMessageSnippet("nacked a fenced message").Len() != 1 {
		t.Fatalf("the log does not tell of the message: %v", lines.All())
	}
	if lines.FilterField(zap.String("commit_id", s.gate.Begun()[0][0].ID)).Len() != 1 {
		t.Errorf("the log does not name the commit: %v", lines.All())
	}
}

func TestUnconfirmedMessagesAreSettledWhenTheBrokerIsLost(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	e, err := settle.New(settle.Options{Upstream: brokerURL(t)})
	require.NoError(t, err)
	s.gate.Settle = func(a *fence.Accepted) leaseclient.Outcome {
		o, err := e.Settle(context.Background(), []leaseclient.Entry{fencetest.EntryOf(a)}, fence.Claim{})
		if err != nil || len(o) != 1 {
			t.Errorf("settle: %v %v", o, err)
			return leaseclient.OutcomeUnknown
		}
		return o[0]
	}
	conn, ch := s.worker()
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, s.send(ch, "first"))
	s.await(1)
	s.link.DropReplies(true)
	for i := range 5 {
		require.NoError(t, s.send(ch, fmt.Sprint(i)))
	}
	err2 := <-gone
	if err2 == nil || err2.Code != 320 || !strings.Contains(err2.Reason, "upstream_unavailable") {
		t.Errorf("worker heard %v", err2)
	}
	s.link.DropReplies(false)
	leasetest.Eventually(t, "the connection is given up", func() bool { return s.server.Connections() == 0 })
	s.requireCommitsEnded()
	// The messages that were accepted before the connection broke arrive, in order. The others may be
	// missing.
	var want []string
	for _, batch := range s.gate.Begun() {
		for _, cm := range batch {
			_, m, err := settle.DecodePayload(cm.Effect)
			require.NoError(t, err)
			if string(m.Body) != "first" {
				want = append(want, string(m.Body))
			}
		}
	}
	seen := map[string]bool{}
	var order []string
	for _, m := range s.await(len(want)) {
		if !seen[m.MessageId] {
			order = append(order, string(m.Body))
		}
		seen[m.MessageId] = true
	}
	if len(want) == 0 || !slices.Equal(order, want) {
		t.Errorf("order of first arrivals %v, accepted %v", order, want)
	}
}

func TestPayloadCarriesTheVirtualHost(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, s.send(ch, "x"))
	s.await(1)
	vhost, m, err := settle.DecodePayload(s.gate.Begun()[0][0].Effect)
	uri, uriErr := amqp091.ParseURI(brokerURL(t).String())
	if assert.NoError(t, err, "%q", vhost) && assert.NoError(t, uriErr, "%q", vhost) {
		assert.Equal(t, uri.Vhost, vhost)
		assert.Equal(t, "x", string(m.Body), "%q", vhost)
	}
	e, err := settle.New(settle.Options{Upstream: brokerURL(t)})
	require.NoError(t, err)
	// When a virtual host does not exist, its messages must not be delivered to another one.
	p := &settle.Message{Raw: []byte{0, 0}, Body: []byte("astray")}
	p.RoutingKey = s.queue
	entry := leaseclient.Entry{Commit: leaseclient.Commit{ID: "c", Effect: settle.EncodePayload("no-such-vhost", p)}, Token: 5, LeaseID: "l", LockKey: "k"}
	if out, err := e.Settle(t.Context(), []leaseclient.Entry{entry}, fence.Claim{}); assert.NoError(t, err) {
		assert.Equal(t, []leaseclient.Outcome{leaseclient.OutcomeQuarantined}, out)
	}
	if got := s.received(); len(got) != 0 {
		t.Errorf("%d messages went to another virtual host", len(got))
	}
}

func TestNackedMessageMayBeSentAgain(t *testing.T) {
	t.Parallel()
	for name, again := range map[string]bool{"repeatable": true, "once": false} {
		t.Run(name, func(t *testing.T) {
			s := newScripted(t, script{})
			w, b := s.starts()
			w.put(openFrame(1), selectFrame(1))
			w.until(wire.ConfirmSelectOK)
			p := &settle.Message{Raw: []byte{0, 0}, Body: []byte("m")}
			if again {
				table := wire.AppendTextField(nil, "other", "x")
				table = append(table, byte(len(headerIdempotent)))
				table = append(table, headerIdempotent...)
				table = append(table, 't', 1)
				props, err := wire.ParseProperties(p.Raw)
				require.NoError(t, err)
				p.Raw = props.Rewrite(func(string) bool { return false }, table, "message-1")
			}
			p.RoutingKey = "q"
			w.put(p.AppendTo(nil, 1, p.Raw, 131072))
			b.until(wire.BasicPublish)
			b.put(wire.AppendNack(nil, 1, 1))
			w.until(wire.BasicNack)
			want := leaseclient.OutcomeRefused
			if again {
				want = leaseclient.OutcomeCancelled
			}
			if o := s.outcome(s.begun(1)); o != want {
				t.Errorf("ended as %s, want %s", o, want)
			}
		})
	}
}

// TestReturnedMessageMayBeSentAgain: when a repeatable message could not be routed, the worker may
// send it again under the same id.
func TestReturnedMessageMayBeSentAgain(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.worker()
	require.NoError(t, ch.Confirm(false))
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
		s.requireCommitsEnded()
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

// A settler must not publish a message that its worker's own user might not have been allowed to publish.
func TestCommitLogNamesThePermissionOfARepeatableMessageUntilItIsVerified(t *testing.T) {
	t.Parallel()
	d := newScripted(t, script{options: func(o *Options) {
		var err error
		o.Replayer, err = settle.New(settle.Options{Upstream: o.Upstream})
		require.NoError(t, err)
	}}).opened()
	d.sends(methodFrame(1, wire.TxSelect))
	for i, verified := range []bool{false, true} {
		repeatable := messageFrames("q", "result", wire.AppendTextField(nil, headerIdempotent, "true"), fmt.Sprint(i))
		d.worker.put(message("q"), repeatable, methodFrame(1, wire.TxCommit))
		d.broker.until(wire.TxCommit)
		d.broker.put(methodFrame(1, wire.TxCommitOK))
		d.worker.until(wire.TxCommitOK)
		commits := d.gate.Begun()[i]
		require.Len(t, commits, 3, "the presence entry and two messages")
		_, _, unverified, _ := settle.DecodePresenceEntry(commits[0].Effect)
		assert.Empty(t, unverified[commits[1].ID], "the first message has its permission in its own effect")
		assert.Equal(t, verified, unverified[commits[2].ID] == "", "transaction %d names no permission", i)
	}
}

func TestPresenceEntryOfARefusedTransactionLeavesTheLog(t *testing.T) {
	t.Parallel()
	gate := &fencetest.Gate{Refuse: func(_ leaseclient.Ref, commits []leaseclient.Commit) error {
		if len(commits) == 1 {
			return nil
		}
		return &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: "begin"}
	}}
	g := &ledger{connParams: &connParams{opts: &Options{Gate: gate}}}
	for _, messages := range []int{1, session.MaxTxMessages} {
		_, err := g.begin(t.Context(), fencetest.Ref("x", 1), "presence", make([]leaseclient.Commit, messages))
		assert.Equal(t, leaseclient.CodeRateLimited, leaseclient.CodeOf(err))
	}
	missing, _ := gate.Open()
	assert.Len(t, gate.Begun(), 1, "only the largest transaction has its entry accepted beforehand")
	assert.Empty(t, missing, "open commits")
}

func TestPresenceEntryEndsWithItsLastRepeatableMessage(t *testing.T) {
	t.Parallel()
	gate := &fencetest.Gate{}
	g := &ledger{connParams: &connParams{opts: &Options{Gate: gate}}, presenceEntries: map[*fence.Accepted]*presenceEntry{}}
	as, err := g.begin(t.Context(), fencetest.Ref("x", 1), "presence", []leaseclient.Commit{{ID: "a"}, {ID: "b"}, {ID: "once", Once: true}})
	require.NoError(t, err)
	for i, last := range []bool{false, true} {
		g.end(as[i], leaseclient.OutcomeConfirmed)
		_, ended := gate.Outcome(gate.Begun()[0][0].ID)
		assert.Equal(t, last, ended, "the entry has ended after message %d", i)
	}
}

func TestLogHasNoWarningAboutAMessageThatIsConfirmedOrWhoseWorkerIsTold(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	d := newScripted(t, script{options: func(o *Options) { o.Logger = zap.New(core) }}).confirming()
	d.sends(message("q"), openFrame(2), publishFrames(2, "", "q", nil))
	d.broker.put(wire.AppendNack(nil, 1, 1), wire.AppendAck(nil, 2, 1))
	assert.Equal(t, "worker basic.nack 1 1", d.sends().String())
	assert.Empty(t, logs.All())
}
