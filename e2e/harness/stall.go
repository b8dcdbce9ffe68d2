package harness

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/rabbit/wire"
)

// StallBehavior selects what happens to a connection through a [HeartbeatRelay] while the sidecar's
// process is paused. The client passes the value to the relay as its AMQP connection name.
type StallBehavior string

// The relay sends heartbeats on behalf of a KeptAliveInStall connection, so that connection
// survives while the sidecar is paused. It sends none for a ClosedInStall connection, which
// RabbitMQ closes after 10 to 15 s of silence.
const (
	KeptAliveInStall StallBehavior = "kept in a stall"
	ClosedInStall    StallBehavior = "exposed to a stall"
)

// HeartbeatRelay is a proxy between a sidecar and RabbitMQ that lets a test decide which
// connections survive while the sidecar's process is paused. Without the relay, that would depend
// on timing.
type HeartbeatRelay struct {
	// Setting is the NAME=value setting that points a sidecar at the relay.
	Setting string
	// Closed is closed as soon as any [ClosedInStall] connection has been closed.
	Closed <-chan struct{}
	// Cut drops all [ClosedInStall] connections, as if their RabbitMQ node had crashed.
	Cut func()

	cut          context.Context
	signalClosed func()
}

// HeartbeatRelay starts a relay to the world's RabbitMQ server. The relay runs until the test
// finishes.
func (w *World) HeartbeatRelay() *HeartbeatRelay {
	w.T.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(w.T, err)
	closed := make(chan struct{})
	r := &HeartbeatRelay{
		Setting: "FENCERIDER_AMQP_URL=" + WithHost(w.AMQP, listener.Addr().String()),
		Closed:  closed, signalClosed: sync.OnceFunc(func() { close(closed) }),
	}
	r.cut, r.Cut = context.WithCancel(w.T.Context())
	var relays sync.WaitGroup
	w.T.Cleanup(func() {
		_ = listener.Close()
		relays.Wait()
	})
	relays.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			relays.Go(func() { r.relay(w.T.Context(), client, w.AMQP.Host) })
		}
	})
	return r
}

// relay forwards one client connection to the broker. It sends each frame in a single write, so
// that an injected heartbeat can't land in the middle of another frame.
func (r *HeartbeatRelay) relay(ctx context.Context, client net.Conn, broker string) {
	defer func() { _ = client.Close() }()
	server, err := net.Dial("tcp", broker)
	if err != nil {
		return
	}
	var parts sync.WaitGroup
	defer parts.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	context.AfterFunc(ctx, func() { _, _ = client.Close(), server.Close() })
	parts.Go(func() {
		defer end()
		_, _ = io.Copy(client, server)
	})

	frames, kept := bufio.NewReader(client), false
	_, err = io.CopyN(server, frames, int64(len(wire.ProtocolHeader)))
	for err == nil {
		var f wire.Frame
		if f, err = wire.ReadFrame(frames, 1<<20); err != nil {
			return
		}
		switch login := f.Method() == wire.ConnectionStartOK; {
		case login && bytes.Contains(f, []byte(ClosedInStall)):
			context.AfterFunc(r.cut, end)
			context.AfterFunc(ctx, r.signalClosed)
		case login:
			kept = bytes.Contains(f, []byte(KeptAliveInStall))
		case kept && f.Method() == wire.ConnectionOpen:
			parts.Go(func() {
				for retry.Sleep(ctx, time.Second) {
					_, _ = server.Write(wire.Heartbeat)
				}
			})
		}
		_, err = server.Write(f)
	}
}

// Stall pauses the sidecar's process with SIGSTOP until resume is called.
func (s *Sidecar) Stall() (resume func()) {
	s.Signal(syscall.SIGSTOP)
	leasetest.Eventually(s.World.T, "the sidecar stands still", func() bool {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.Cmd.Process.Pid))
		return strings.Contains(string(status), "(stopped)")
	})
	return func() { s.Signal(syscall.SIGCONT) }
}

// WithJobsAndMessages is like [World.WithJobs], for jobs that write no documents and only publish
// messages to the world's queue. fenced selects whether the policy fences those messages.
func (w *World) WithJobsAndMessages(fenced bool) {
	w.WithJobs("lost_job: ends_with_channel")
	if !fenced {
		MustWrite(w.T, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit:
  unmatched: pass
  acks: [{queue: "*", identity: {target_id: "{header.target}"}, acquire: on_delivery, lost_job: ends_with_channel}]`)
	}
}

// ChannelWith opens a channel on a new AMQP connection to host, and labels the connection with
// behavior for a [HeartbeatRelay]. The client uses RabbitMQ's default heartbeat timeout of 60 s, so
// the client itself doesn't time out while the sidecar is paused.
func (w *World) ChannelWith(behavior StallBehavior, host string) *amqp091.Channel {
	w.T.Helper()
	config := amqp091.Config{Heartbeat: time.Minute, Properties: amqp091.Table{"connection_name": string(behavior)}}
	conn, err := amqp091.DialConfig(WithHost(w.AMQP, host), config)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) })
	ch, err := conn.Channel()
	require.NoError(w.T, err)
	return ch
}
