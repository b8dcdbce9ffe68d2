package compare

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The parts of AMQP 0-9-1 that a tap reads. A method is its class and its number.
const (
	protocolHeaderSize = 8
	frameHeaderSize    = 7
	maxFrameSize       = 1 << 20
	methodFrame        = 1
	bodyFrame          = 3

	channelCloseOK = 20<<16 | 41
	basicCancel    = 60<<16 | 30
	basicPublish   = 60<<16 | 40
	basicDeliver   = 60<<16 | 60
	basicAck       = 60<<16 | 80
	basicReject    = 60<<16 | 90
	basicNack      = 60<<16 | 120
)

// errNoAMQP ends the connection of a stray client, whose bytes would announce a frame of gigabytes.
var errNoAMQP = errors.New("the peer does not speak AMQP")

// frame is one whole frame.
type frame []byte

func readFrame(r io.Reader) (frame, error) {
	header := make(frame, frameHeaderSize)
	if _, err := io.ReadFull(r, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[3:])
	if size > maxFrameSize {
		return nil, errNoAMQP
	}
	rest := make(frame, size+1)
	_, err := io.ReadFull(r, rest)
	return slices.Concat(header, rest), err
}

func (f frame) channel() uint16   { return binary.BigEndian.Uint16(f[1:]) }
func (f frame) payload() []byte   { return f[frameHeaderSize : len(f)-1] }
func (f frame) arguments() []byte { return f.payload()[4:] }

// method returns 0 for a frame of another type.
func (f frame) method() uint32 {
	if f[0] != methodFrame || len(f.payload()) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(f.payload())
}

// consumerID names a channel among all connections of a tap.
type consumerID struct {
	connection int
	channel    uint16
}

// delivery is one delivery of a job by RabbitMQ.
type delivery struct {
	job int
	to  consumerID
	tag uint64
	at  time.Time
	// redelivered is RabbitMQ's flag.
	redelivered bool
}

// tap is a relay in front of RabbitMQ that reads the frames. It knows which jobs are unacknowledged, also those that a
// sidecar holds back. It also plays slowness and alarms, since real ones would strike every test on the broker.
type tap struct {
	addr    string
	journal *journal

	mu               sync.Mutex
	deliveries, open []delivery
	// requeued has the jobs that are on their way back to the queue.
	requeued map[int]bool
	// stalls has a channel for each present stall, which is closed at its end.
	stalls map[stall]chan struct{}
}

// newTap relays to a broker until the test ends.
func newTap(t *testing.T, broker string, l *journal) *tap {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := &tap{addr: listener.Addr().String(), journal: l, requeued: map[int]bool{}, stalls: map[stall]chan struct{}{}}
	var relays sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		relays.Wait()
	})
	relays.Go(func() {
		for id := 1; ; id++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			relays.Go(func() { p.relay(t.Context(), id, client, broker) })
		}
	})
	return p
}

// relay carries one connection. Each frame is one write, so the frames of a stall split no other frame.
func (p *tap) relay(ctx context.Context, id int, client net.Conn, broker string) {
	defer client.Close()
	server, err := net.Dial("tcp", broker)
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var directions sync.WaitGroup
	directions.Go(func() { defer cancel(); p.toBroker(ctx, id, client, server) })
	directions.Go(func() { defer cancel(); p.toClient(ctx, id, client, server) })
	<-ctx.Done()
	_, _ = client.Close(), server.Close()
	directions.Wait()
	p.settle(true, "its connection ends", func(d delivery) bool { return d.to.connection == id })
}

func (p *tap) toBroker(ctx context.Context, id int, client, server net.Conn) {
	r := bufio.NewReader(client)
	_, err := io.CopyN(server, r, protocolHeaderSize)
	for err == nil {
		var f frame
		if f, err = readFrame(r); err != nil {
			return
		}
		from := consumerID{id, f.channel()}
		p.delay(ctx, slowToRead, f, server)
		switch f.method() {
		case basicPublish:
			p.block(ctx, client, server)
		case basicAck, basicReject, basicNack:
			p.acknowledged(from, f)
		case basicCancel:
			p.journal.logf("    RabbitMQ gets basic.cancel on channel %v", from)
		case channelCloseOK:
			p.closed(from)
		}
		_, err = server.Write(f)
	}
}

func (p *tap) toClient(ctx context.Context, id int, client, server net.Conn) {
	r := bufio.NewReader(server)
	// begun has each delivery whose body is still to come.
	begun := map[consumerID]*delivery{}
	for {
		f, err := readFrame(r)
		if err != nil {
			return
		}
		to := consumerID{id, f.channel()}
		p.delay(ctx, slowToWrite, f, client)
		switch {
		case f.method() == basicDeliver:
			consumerTagSize := int(f.arguments()[0])
			rest := f.arguments()[1+consumerTagSize:]
			begun[to] = &delivery{to: to, tag: binary.BigEndian.Uint64(rest), redelivered: rest[8]&1 != 0}
		case f.method() == channelCloseOK:
			p.closed(to)
		case f[0] == bodyFrame && begun[to] != nil:
			d := *begun[to]
			d.job, _ = strconv.Atoi(string(f.payload())) // the worker reports a wrong body
			d.at = time.Now()
			p.delivered(d)
			delete(begun, to)
		}
		if _, err := client.Write(f); err != nil {
			return
		}
	}
}

func (p *tap) delivered(d delivery) {
	p.journal.logf("    RabbitMQ delivers job %d to channel %v, redelivered: %v", d.job, d.to, d.redelivered)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deliveries, p.open = append(p.deliveries, d), append(p.open, d)
	delete(p.requeued, d.job)
}

// acknowledged takes basic.ack, basic.reject and basic.nack.
func (p *tap) acknowledged(from consumerID, f frame) {
	tag, bits := binary.BigEndian.Uint64(f.arguments()), f.arguments()[8]
	name, multiple, requeue := "basic.ack", bits&1 != 0, false
	switch f.method() {
	case basicReject:
		name, multiple, requeue = "basic.reject", false, bits&1 != 0
	case basicNack:
		name, requeue = "basic.nack", bits&2 != 0
	}
	p.settle(requeue, name, func(d delivery) bool {
		return d.to == from && (d.tag == tag || multiple && (d.tag < tag || tag == 0))
	})
}

func (p *tap) closed(c consumerID) {
	p.settle(true, "its channel closes", func(d delivery) bool { return d.to == c })
}

// settle ends the open deliveries that match.
func (p *tap) settle(requeue bool, cause string, matches func(delivery) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open = slices.DeleteFunc(p.open, func(d delivery) bool {
		if !matches(d) {
			return false
		}
		p.journal.logf("    RabbitMQ, job %d: %s, requeue: %v", d.job, cause, requeue)
		p.requeued[d.job] = requeue
		return true
	})
}

// state reports whether a job is unacknowledged, and whether it was requeued and not yet delivered again.
func (p *tap) state(j *job) (unacknowledged, requeued bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.open, func(d delivery) bool { return d.job == j.number }), p.requeued[j.number]
}

// history returns all deliveries, the oldest first.
func (p *tap) history() []delivery {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.deliveries)
}
