package rabbit

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// TestChannelClosedBySidecarAndBroker: the sidecar wants to close a channel over one message, and waits for the
// broker's answer to an earlier one. The broker closes the channel over that earlier one.
func TestChannelClosedBySidecarAndBroker(t *testing.T) {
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
	require.NoError(t, err)
	d, err := p.ResolvePublish(policy.Publish{Exchange: "no-such-exchange"})
	require.NoError(t, err)
	s.policy = p
	s.leases.Refs[0].Identity, s.leases.Refs[0].LockKey = d.Identity, d.Identity.LockKey()
	w := s.byHand(upstream.InitialFrameMax - stampOverhead)
	_, err = w.Write(openFrame(5))
	require.NoError(t, err)
	_, err = w.Expect(wire.ChannelOpenOK)
	require.NoError(t, err)
	for range 20 {
		_, err := w.Write(slices.Concat(publishFrames(5, "no-such-exchange", "", []byte("first")), publishFrames(5, "", s.queue, []byte("stale"))))
		require.NoError(t, err)
		f, err := w.Next()
		require.NoError(t, err, "%q", f)
		require.Equal(t, wire.ChannelClose, f.Method(), "%q", f)
		_, err = w.Write(slices.Concat(closeOKFrame(5), openFrame(5)))
		require.NoError(t, err)
		_, err = w.Expect(wire.ChannelOpenOK)
		require.NoError(t, err, "the connection does not live on")
	}
	s.requireCommitsEnded()
}

// TestChannelClosedByWorkerAndBroker: both close the channel at the same time. The broker must get
// the worker's answer, or it keeps the number of the channel.
func TestChannelClosedByWorkerAndBroker(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	w := s.byHand(upstream.InitialFrameMax - stampOverhead)
	for range 20 {
		_, err := w.Write(openFrame(5))
		require.NoError(t, err)
		_, err = w.Expect(wire.ChannelOpenOK)
		require.NoError(t, err, "the number cannot be used again")
		_, err = w.Write(slices.Concat(publishFrames(5, "no-such-exchange", "", []byte("m")), closeFrame(5)))
		require.NoError(t, err)
		// A slow worker gets both frames of the broker before it answers.
		for _, m := range []wire.Method{wire.ChannelClose, wire.ChannelCloseOK} {
			f, err := w.Next()
			require.NoError(t, err, "%q", f)
			require.Equal(t, m, f.Method(), "%q", f)
		}
		_, err = w.Write(closeOKFrame(5))
		require.NoError(t, err)
	}
	s.requireCommitsEnded()
}

func TestMethodsStayOnTheirChannels(t *testing.T) {
	t.Parallel()
	for name, frames := range map[string][]byte{
		"publish on channel 0":            publishFrames(0, "", "q", []byte("zero")),
		"connection method on channel 1":  wire.AppendMethod(nil, 1, wire.ConnectionClose, []byte{0, 200, 0, 0, 0, 0, 0}),
		"queue method on channel 0":       wire.AppendMethod(nil, 0, 50<<16|10, []byte{0, 0, 1, 'q', 0, 0, 0, 0, 0}),
		"open of a channel that is open":  append(openFrame(1), openFrame(1)...),
		"publish on a channel not opened": publishFrames(9, "", "q", []byte("nine")),
	} {
		t.Run(name, func(t *testing.T) {
			s := newScripted(t, script{})
			w, _ := s.starts()
			w.put(frames)
			code := uint16(503)
			if strings.HasPrefix(name, "open") || strings.HasSuffix(name, "opened") {
				code = 504
			}
			refusal(t, w.until(wire.ConnectionClose), code, "")
			leasetest.Eventually(t, "every commit is given back", func() bool {
				missing, twice := s.gate.Open()
				return len(missing)+len(twice) == 0
			})
		})
	}
}

// staged has channel 2 wait for a confirm before it is closed. An accepted message of channel 1
// waits behind that close in the queue. Then the broker closes channel 1.
func staged(t *testing.T) (s *scripted, w, b *peer, behind string) {
	s = newScripted(t, script{})
	w, b = s.starts()
	w.put(openFrame(1), openFrame(2), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	w.put(publishFrames(1, "missing", "q", []byte("first")))
	b.until(wire.BasicPublish)
	w.put(publishFrames(2, "", "q", []byte("second")), closeFrame(2))
	b.until(wire.BasicPublish)
	w.put(publishFrames(1, "", "q", []byte("behind")))
	behind = s.begun(3)
	b.put(wire.Close{Code: 404, Text: "NOT_FOUND - no exchange 'missing' in vhost '/'", Method: wire.BasicPublish}.Append(nil, 1, wire.ChannelClose))
	w.until(wire.ChannelClose)
	return s, w, b, behind
}

func TestMessageOfAClosedChannelIsNotTakenForAnotherOne(t *testing.T) {
	t.Parallel()
	s, w, b, behind := staged(t)
	before := s.channel(1)
	w.put(closeOKFrame(1), openFrame(1))
	leasetest.Eventually(t, "channel 1 is used again", func() bool {
		now := s.channel(1)
		return now != nil && now != before
	})
	b.put(wire.AppendAck(nil, 2, 1)) // channel 2 may be closed
	for f := b.next(); f.Method() != wire.ChannelOpen; f = b.next() {
		if f.Method() == wire.BasicPublish {
			t.Error("the message of the closed channel was sent")
		}
	}
	w.put(selectFrame(1))
	b.until(wire.ConfirmSelect)
	w.put(publishFrames(1, "", "q", []byte("new")))
	b.until(wire.BasicPublish)
	next := s.begun(4)
	b.put(wire.AppendAck(nil, 1, 1))
	if o := s.outcome(next); o != leaseclient.OutcomeConfirmed {
		t.Errorf("the message of the new channel ended as %s", o)
	}
	s.outcome(behind)
	if !slices.Equal(s.gate.Abandoned(), []string{behind}) {
		t.Errorf("abandoned %v, want the message of the closed channel", s.gate.Abandoned())
	}
}

func TestMessageOfAClosedChannelIsSettledAtOnce(t *testing.T) {
	t.Parallel()
	s, _, b, behind := staged(t)
	b.put(wire.AppendAck(nil, 2, 1))
	s.outcome(behind)
	if !slices.Equal(s.gate.Abandoned(), []string{behind}) || s.server.Connections() != 1 {
		t.Errorf("abandoned %v, %d connections", s.gate.Abandoned(), s.server.Connections())
	}
}

func TestChannelCloseDoesNotWaitForUnfencedMessages(t *testing.T) {
	t.Parallel()
	p, l := twoLocks(t, "a")
	s := newScripted(t, script{policy: p, leases: l})
	w, b := s.starts()
	w.put(openFrame(1), openFrame(2), selectFrame(1))
	w.until(wire.ConfirmSelectOK)
	w.put(publishFrames(1, "", "free", []byte("never confirmed")), closeFrame(1), publishFrames(2, "", "a", []byte("fenced")))
	b.until(wire.BasicPublish)
	b.until(wire.ChannelClose)
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 2, 1))
	if o := s.outcome(s.begun(1)); o != leaseclient.OutcomeConfirmed {
		t.Errorf("ended as %s", o)
	}
}

func TestBrokerDecidesAboutTheCloseOfAChannelThatIsNotOpen(t *testing.T) {
	t.Parallel()
	require.Equal(t, "broker channel.close 2", newScripted(t, script{}).opened().sends(closeFrame(2)).String())
}
