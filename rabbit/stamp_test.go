package rabbit

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// withHeader returns a message to the test's queue, with one header of the given length.
func (s *setup) withHeader(size int) *settle.Message {
	s.t.Helper()
	none, err := wire.ParseProperties([]byte{0, 0})
	require.NoError(s.t, err)
	p := &settle.Message{Raw: none.Rewrite(nil, wire.AppendTextField(nil, "trace", strings.Repeat("x", size)), ""), Body: []byte("job")}
	p.RoutingKey = s.queue
	return p
}

// TestConsumerWithSmallFrames: with the stamp, the headers of a message are longer than the
// consumer's frames. The consumer gets them without the stamp.
func TestConsumerWithSmallFrames(t *testing.T) {
	t.Parallel()
	const frames = 8192
	s := newSetup(t)
	w := s.byHand(frames)
	// The broker itself accepts headers of this length from the client.
	m := s.withHeader(frames - wire.Overhead - wire.HeaderSize - 2 - 4 - len("\x05traceS1234"))
	_, err := w.Write(m.AppendTo(nil, 1, m.Raw, frames))
	require.NoError(t, err)
	f, err := w.Next()
	require.NoError(t, err, "%v", f)
	require.Equal(t, wire.BasicAck, f.Method(), "%v", f)
	get := append(wire.AppendShort([]byte{0, 0}, s.queue), 1)
	_, err = w.Write(wire.AppendMethod(nil, 1, wire.BasicGet, get))
	require.NoError(t, err)
	f, err = w.Next()
	require.NoError(t, err, "%v", f)
	require.Equal(t, wire.BasicGetOK, f.Method(), "%v", f)
	f, err = w.Next()
	if err != nil || len(f) > frames {
		t.Fatalf("a header frame of %d bytes, %v", len(f), err)
	}
	if h, err := wire.ParseHeader(f.Payload()); err != nil || string(h.Properties) != string(m.Raw) {
		t.Errorf("the properties are not those that the worker sent: %d bytes of %d, %v", len(h.Properties), len(m.Raw), err)
	}
}

// TestLongHeadersCostOneMessage: when headers are too long with the stamp, that message is refused.
// The connection stays open.
func TestLongHeadersCostOneMessage(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	w := s.byHand(upstream.InitialFrameMax - stampOverhead) // the size that was offered; some clients send longer headers
	for _, tc := range []struct {
		size  int
		taken bool
	}{{128_000, true}, {129_500, true}, {131_000, false}, {10, true}} {
		m := s.withHeader(tc.size)
		_, err := w.Write(m.AppendTo(nil, 1, m.Raw, upstream.InitialFrameMax))
		require.NoError(t, err)
		for {
			f, err := w.Next()
			require.NoError(t, err, "headers of %d bytes", tc.size)
			if m := f.Method(); m == wire.BasicAck || m == wire.BasicNack {
				if taken := m == wire.BasicAck; taken != tc.taken {
					t.Errorf("headers of %d bytes: taken %v", tc.size, taken)
				}
				break
			}
		}
	}
	s.requireCommitsEnded()
}

func TestShortStamp(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: tenant, program_id: program, actor_name: actor}
rabbit: {rules: [{exchange: "", identity: {target_namespace: ns, target_id: x}, stamp: short}]}
`), policy.ParseOptions{})
	require.NoError(t, err)
	d, err := p.ResolvePublish(policy.Publish{RoutingKey: s.queue})
	require.NoError(t, err)
	s.policy = p
	s.leases.Refs[0].Identity, s.leases.Refs[0].LockKey = d.Identity, d.Identity.LockKey()
	_, ch := s.worker()
	require.NoError(t, s.send(ch, "short"))
	first := s.await(1)[0]
	want := amqp091.Table{"mine": "kept", fence.HeaderToken: int64(5), fence.HeaderLeaseID: s.leases.Refs[0].LeaseID, fence.HeaderCommitID: s.gate.Begun()[0][0].ID}
	if len(first.Headers) != len(want) {
		t.Errorf("headers %v", first.Headers)
	}
	for k, v := range want {
		if first.Headers[k] != v {
			t.Errorf("%s is %v, want %v", k, first.Headers[k], v)
		}
	}
	// Settlement sends the same bytes.
	_, m, err := settle.DecodePayload(s.gate.Begun()[0][0].Effect)
	if err != nil || !m.ShortStamp {
		t.Errorf("the log has a message with a short stamp: %v %v", m.ShortStamp, err)
	}
}

func TestStampOfTextsSurvivesTheCommitLog(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	p, err := policy.Parse([]byte(`
version: 2
defaults: {tenant_id: tenant, program_id: program, actor_name: actor}
rabbit: {stamp_headers: text, rules: [{exchange: "", identity: {target_namespace: ns, target_id: x}}]}
`), policy.ParseOptions{})
	must(t, err)
	d, err := p.ResolvePublish(policy.Publish{RoutingKey: s.queue})
	must(t, err)
	s.policy, s.leases.Refs[0].Identity = p, d.Identity
	_, ch := s.worker()
	must(t, s.send(ch, "texts"))
	if token := s.await(1)[0].Headers[fence.HeaderToken]; token != "5" {
		t.Errorf("the fencing token is %#v, not a text", token)
	}
	_, logged, err := settle.DecodePayload(s.gate.Begun()[0][0].Effect)
	must(t, err)
	if !logged.TextStamp {
		t.Error("settlement would publish the fencing token as an integer")
	}
}
