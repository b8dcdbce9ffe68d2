package rabbit

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestTheNextNodeIsTakenWhenOneIsAway(t *testing.T) {
	t.Parallel()
	host := brokerURL(t).Host
	one, two := leasetest.NewLink(t, host), leasetest.NewLink(t, host)
	away := leasetest.NewLink(t, host)
	away.Down(true)
	names := []string{away.Addr(), one.Addr(), two.Addr()}
	s := newSetup(t, func(o *Options) { o.Hosts = names })
	// The host of the URL is not one of the nodes.
	s.link.Down(true)
	conn, ch := s.worker()
	if err := s.send(ch, "first"); err != nil {
		t.Fatal(err)
	}
	s.await(1)
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	one.Down(true)
	if e := <-gone; e == nil || e.Code != 320 {
		t.Errorf("worker heard %v", e)
	}
	_, ch = s.worker()
	if err := s.send(ch, "second"); err != nil {
		t.Fatal(err)
	}
	s.await(1)

	// Settlement finds a node in the same way.
	e, err := settle.New(settle.Options{Upstream: brokerURL(t), Hosts: names})
	if err != nil {
		t.Fatal(err)
	}
	m := &settle.Message{Raw: []byte{0, 0}, Body: []byte("settled")}
	m.Exchange, m.RoutingKey = "", s.queue
	effect := settle.EncodeEffect("/", m)
	entry := leaseclient.Entry{Commit: leaseclient.Commit{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Effect: effect}}
	out, err := e.Settle(t.Context(), []leaseclient.Entry{entry}, fence.Claim{})
	if err != nil || len(out) != 1 || out[0] != leaseclient.OutcomeConfirmed {
		t.Fatalf("settled as %v: %v", out, err)
	}
	s.await(1)

	// No node is left.
	two.Down(true)
	via := *brokerURL(t)
	via.Host = s.addr
	if _, err := amqp091.Dial(via.String()); err == nil || !strings.Contains(err.Error(), "upstream_unavailable") || strings.Contains(err.Error(), names[1]) {
		t.Errorf("worker heard %v", err)
	}
}

func TestUpstreamOverIPv6(t *testing.T) {
	t.Parallel()
	link := leasetest.NewLinkAt(t, "[::1]:0", brokerURL(t).Host)
	s := newSetup(t, func(o *Options) {
		u := *o.Upstream
		u.Host = link.Addr()
		o.Upstream = &u
	})
	_, ch := s.worker()
	if err := s.send(ch, "hello"); err != nil {
		t.Fatal(err)
	}
	s.await(1)
	s.closed()
}

// When a broker closes a connection for maintenance, or an operator closes it, the worker's
// connection is closed, too. Messages that were accepted and not confirmed are settled.
func TestBrokerThatClosesForMaintenance(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{gate: &fencetest.Gate{}})
	w, b := s.starts()
	w.put(openFrame(1), openFrame(2), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	w.put(publishFrames(1, "", "q", []byte("confirmed")))
	b.until(wire.BasicPublish)
	confirmed := s.begun(1)
	b.put(wire.AppendAck(nil, 1, 1))
	w.until(wire.BasicAck)
	w.put(publishFrames(1, "", "q", []byte("under way")))
	b.until(wire.BasicPublish)
	pending := s.begun(2)
	const text = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'"
	b.put(wire.Close{Code: 320, Text: text}.Append(nil, 0, wire.ConnectionClose))
	refusal(t, w.until(wire.ConnectionClose), 320, text)
	// Nothing more is accepted on a connection that ends.
	w.put(publishFrames(2, "", "q", []byte("too late")), wire.AppendMethod(nil, 0, wire.ConnectionCloseOK, nil))
	b.until(wire.ConnectionCloseOK)
	_ = b.Close()
	leasetest.Eventually(t, "both sides are closed", func() bool { return s.server.Connections() == 0 })
	if _, more := <-w.frames; more {
		t.Error("the worker heard more")
	}
	if o := s.outcome(confirmed); o != leaseclient.OutcomeConfirmed {
		t.Errorf("the confirmed message ended as %s", o)
	}
	s.outcome(pending)
	if got := s.gate.Abandoned(); len(got) == 0 || got[0] != pending {
		t.Errorf("abandoned %v, want %s", got, pending)
	}
	if n := len(s.gate.Begun()); n != 2 {
		t.Errorf("%d begins", n)
	}
}

// The sidecar does not wait for a worker that does not answer the broker's connection.close.
func TestBrokerThatClosesOnASilentWorker(t *testing.T) {
	t.Parallel()
	s := newScripted(t, script{})
	w, b := s.starts()
	w.put(openFrame(1))
	w.until(wire.ChannelOpenOK)
	b.put(wire.Close{Code: 320, Text: "CONNECTION_FORCED - closed"}.Append(nil, 0, wire.ConnectionClose))
	w.until(wire.ConnectionClose)
	_ = b.Close()
	leasetest.Eventually(t, "both sides are closed", func() bool { return s.server.Connections() == 0 })
}
