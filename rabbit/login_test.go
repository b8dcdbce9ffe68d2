package rabbit

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"math"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/login"
	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/rabbit/wire"
)

// greets connects a worker that has only sent the protocol header.
func (s *scripted) greets() *peer {
	s.t.Helper()
	c, err := net.Dial("tcp", s.addr)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = c.Close() })
	w := &peer{Conn: c, t: s.t, r: bufio.NewReader(c), frames: make(chan wire.Frame, 100)}
	w.put(wire.ProtocolHeader)
	return w.reads(&s.group, nil)
}

// logsIn returns a worker that has sent its library's name and a password, and the reply.
func (s *scripted) logsIn(product, password string) (*peer, wire.Frame) {
	s.t.Helper()
	w := s.greets()
	w.until(wire.ConnectionStart)
	properties := wire.AppendTextField(nil, "product", product)
	w.put(wire.Heartbeat, wire.StartOK{Properties: properties, Mechanism: "PLAIN", Response: wire.Plain("worker", password)}.Append(nil))
	return w, w.next()
}

// opens finishes a worker's handshake after the broker's connection.tune, and returns the broker.
func (s *scripted) opens(w *peer, tune wire.Frame) *peer {
	s.t.Helper()
	require.Equal(s.t, wire.ConnectionTune, tune.Method(), "%q", tune)
	offer, err := wire.ParseTune(tune.Payload())
	require.NoError(s.t, err)
	w.put(offer.Append(nil, wire.ConnectionTuneOK), wire.AppendMethod(nil, 0, wire.ConnectionOpen, []byte{1, '/', 0, 0}))
	w.until(wire.ConnectionOpenOK)
	return <-s.broker
}

func TestSidecarLogsInOnlyForAWorkerWithItsPassword(t *testing.T) {
	t.Parallel()
	sidecarLogin := func(o *Options) { o.Login, o.Upstream.User = login.New("right"), url.UserPassword("sidecar", "secret") }
	_, reply := newScripted(t, script{options: sidecarLogin}).logsIn("", "wrong")
	refusal(t, reply, 403, "ACCESS_REFUSED - Login was refused")

	s := newScripted(t, script{options: sidecarLogin})
	w, reply := s.logsIn("", "right")
	b := s.opens(w, reply)
	assert.True(t, s.login.HasCredentials("sidecar", "secret"), "the broker has got the sidecar's credentials")
	w.put(methodFrame(0, wire.UpdateSecret), openFrame(1))
	assert.Equal(t, wire.ChannelOpen, b.next().Method(), "the broker gets no new secret of the worker")
	assert.Equal(t, wire.UpdateSecretOK, w.next().Method())
}

func TestWorkerOfTheWorkersFileUsesOnlyItsOwnLeases(t *testing.T) {
	t.Parallel()
	const token = "a token of the test's worker"
	file, err := workers.Parse(fmt.Appendf(nil, "version: 1\nworkers: [{name: w, token_sha256: %x, leases: [{target_id: x}]}]", sha256.Sum256([]byte(token))))
	require.NoError(t, err)
	start := func(l *login.Login) *scripted {
		return newScripted(t, script{
			policy: rabbitPolicy(t, "{rules: ["+byRoutingKey+"]}"), leases: leasesOf("x", "y"),
			options: func(o *Options) { o.Login, o.Workers = l, file },
		})
	}
	_, reply := start(login.New("")).logsIn("", "another token of the same length")
	refusal(t, reply, 403, "ACCESS_REFUSED - access_denied")
	_, reply = start(nil).logsIn("", token) // this password is for the broker
	refusal(t, reply, 403, "ACCESS_REFUSED - access_denied")

	s := start(login.New(""))
	w, reply := s.logsIn("", token)
	b := s.opens(w, reply)
	w.put(openFrame(1), selectFrame(1), consumeFrame("jobs"), message("x"))
	b.until(wire.BasicPublish)
	b.put(wire.AppendAck(nil, 1, 1))
	w.until(wire.BasicAck)
	s.server.LeaseLost(fencetest.Ref("y", 1), true)
	w.put(message("y"))
	assert.Contains(t, string(w.next()), "access_denied")
	s.server.LeaseLost(fencetest.Ref("x", 1), true)
	refusal(t, w.until(wire.ChannelClose), 403, "ACCESS_REFUSED - lease_lost")
}

func TestWorkerMayLeaveDuringTheHandshake(t *testing.T) {
	t.Parallel()
	w := newScripted(t, script{}).greets()
	w.until(wire.ConnectionStart)
	w.put(wire.Close{Code: 200}.Append(nil, 0, wire.ConnectionClose))
	assert.Equal(t, wire.ConnectionCloseOK, w.next().Method())
}

func TestConnectionBeyondTheLimitIsToldWhyIfItsLibraryCanReadThat(t *testing.T) {
	t.Parallel()
	for product, told := range map[string]bool{"pika": true, "Bunny": false, "aiormq": false} {
		s := newScripted(t, script{options: func(o *Options) { o.MaxConnections = 1 }})
		s.logsIn(product, "")
		w := s.greets()
		select {
		case f, ok := <-w.frames:
			if assert.Equal(t, told, ok, product); ok {
				refusal(t, f, 320, "CONNECTION_FORCED - lease_rate_limited: the sidecar has reached its limit of 1 connections")
			}
		case <-time.After(patience):
			t.Fatal("the connection stays open")
		}
	}
}

func TestOneChannelNumberIsKeptForTheSidecar(t *testing.T) {
	t.Parallel()
	const most = math.MaxUint16
	for _, c := range []struct{ broker, offer, worker, toBroker, own uint16 }{
		{2047, 2046, 2046, 2047, 2047},
		{2047, 2046, 10, 11, 11},
		{2047, 2046, 2047, 2047, 0},
		{2047, 2046, 0, 0, 0},
		{1, 1, 1, 1, 0},
		{0, most - 1, most - 1, most, most},
		{0, most - 1, most, most, 0},
		{0, most - 1, 0, 0, most},
	} {
		tune := wire.Tune{ChannelMax: c.broker}.Append(nil, wire.ConnectionTune)
		f, err := tuneForWorker(tune)
		require.NoError(t, err)
		offer, _ := wire.ParseTune(f.Payload())
		agreed := &conn{}
		f, err = agreed.handleTuneOK(tune, wire.Tune{ChannelMax: c.worker}.Append(nil, wire.ConnectionTuneOK))
		require.NoError(t, err)
		told, _ := wire.ParseTune(f.Payload())
		assert.Equal(t, []uint16{c.offer, c.toBroker, c.own}, []uint16{offer.ChannelMax, told.ChannelMax, agreed.ownChannel}, "%+v", c)
	}
}

func TestBrokerGetsAHeartbeatOfAtMostFiveSeconds(t *testing.T) {
	t.Parallel()
	for worker, want := range map[uint16]uint16{0: 5, 3: 3, 60: 5} {
		agreed := &conn{}
		f, err := agreed.handleTuneOK(wire.Tune{}.Append(nil, wire.ConnectionTune), wire.Tune{Heartbeat: worker}.Append(nil, wire.ConnectionTuneOK))
		require.NoError(t, err)
		told, _ := wire.ParseTune(f.Payload())
		assert.Equal(t, want, told.Heartbeat)
		assert.Equal(t, time.Duration(worker)*time.Second, agreed.heartbeat)
		assert.Equal(t, time.Duration(want)*time.Second, agreed.upHeartbeat)
	}
}

func TestBrokersRefusalOfAConnectionAndTheWorkersReplyAreRelayed(t *testing.T) {
	t.Parallel()
	replied := make(chan wire.Frame, 1)
	s := newScripted(t, script{beforeOK: func(c net.Conn) {
		_, _ = c.Write(wire.Close{Code: 530, Text: "NOT_ALLOWED - vhost"}.Append(nil, 0, wire.ConnectionClose))
		f, _ := wire.ReadFrame(bufio.NewReader(c), 1<<20)
		replied <- f
	}})
	w := s.dial().reads(&s.group, nil)
	refusal(t, w.next(), 530, "NOT_ALLOWED - vhost")
	w.put(methodFrame(0, wire.ConnectionCloseOK))
	assert.EqualValues(t, methodFrame(0, wire.ConnectionCloseOK), <-replied)
	<-s.broker // the broker has finished its part of the handshake
}
