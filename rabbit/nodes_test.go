package rabbit

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/settle"
)

func TestUnreachableNodeIsSkipped(t *testing.T) {
	t.Parallel()
	host := brokerURL(t).Host
	one, two := leasetest.NewLink(t, host), leasetest.NewLink(t, host)
	away := leasetest.NewLink(t, host)
	away.SetDown(true)
	names := []string{away.Addr(), one.Addr(), two.Addr()}
	s := newSetup(t, func(o *Options) { o.Hosts = names })
	// The host of the URL is not one of the nodes.
	s.link.SetDown(true)
	conn, ch := s.worker()
	require.NoError(t, s.send(ch, "first"))
	s.await(1)
	gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
	one.SetDown(true)
	if e := <-gone; e == nil || e.Code != 320 {
		t.Errorf("worker heard %v", e)
	}
	_, ch = s.worker()
	require.NoError(t, s.send(ch, "second"))
	s.await(1)

	// Settlement finds a node in the same way.
	e, err := settle.New(settle.Options{Upstream: brokerURL(t), Hosts: names})
	require.NoError(t, err)
	m := &settle.Message{Raw: []byte{0, 0}, Body: []byte("settled")}
	m.Exchange, m.RoutingKey = "", s.queue
	effect := settle.EncodePayload("/", m)
	entry := leaseclient.Entry{Commit: leaseclient.Commit{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Effect: effect}}
	out, err := e.Settle(t.Context(), []leaseclient.Entry{entry}, fence.Claim{})
	if err != nil || len(out) != 1 || out[0] != leaseclient.OutcomeConfirmed {
		t.Fatalf("settled as %v: %v", out, err)
	}
	s.await(1)

	// No node is left.
	two.SetDown(true)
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
	require.NoError(t, s.send(ch, "hello"))
	s.await(1)
	s.requireCommitsEnded()
}
