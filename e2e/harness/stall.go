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

// StallBehavior says what becomes of a connection through a [HeartbeatRelay] while its sidecar stalls. It is the connection's name.
type StallBehavior string

// The relay sends heartbeats for a Kept connection. RabbitMQ closes an Exposed one after 10 to 15 s of silence.
const (
	KeptAliveInStall StallBehavior = "kept in a stall"
	ClosedInStall    StallBehavior = "exposed to a stall"
)

// HeartbeatRelay stands between a sidecar and RabbitMQ. Without it, chance decides which connections survive a stall.
type HeartbeatRelay struct {
	// Setting points a sidecar at the relay.
	Setting string
	// Closed is closed when the first exposed connection has ended.
	Closed <-chan struct{}
	// Cut ends the exposed connections, as the death of their node would.
	Cut func()

	cut          context.Context
	signalClosed func()
}

// HeartbeatRelay relays to the world's broker until the test ends.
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

// relay carries one connection. Each frame is one write, so a heartbeat splits no other frame.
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

// Stall stops the sidecar's process until resume is called.
func (s *Sidecar) Stall() (resume func()) {
	s.Signal(syscall.SIGSTOP)
	leasetest.Eventually(s.World.T, "the sidecar stands still", func() bool {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.Cmd.Process.Pid))
		return strings.Contains(string(status), "(stopped)")
	})
	return func() { s.Signal(syscall.SIGCONT) }
}

// WithJobsAndMessages is [World.WithJobs] for jobs that only send messages to the world's queue, fenced or not.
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

// ChannelWith opens a channel on a new connection to a host. The client has RabbitMQ's default heartbeat, and so outlasts a stall.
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
