package rabbit

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Times of a connection.
const (
	handshakeTime = 10 * time.Second
	// linger is how long a worker has to read the last frames before its socket is closed.
	linger = 2 * time.Second
	// closeWait is how long the broker has to close a channel.
	closeWait = 5 * time.Second
	// afterBlock is how long arrival bounds are not enforced after the broker has unblocked a
	// connection. The broker first reads the frames that waited.
	afterBlock = 10 * time.Second
	// watchEvery is how often arrival bounds and heartbeats are checked.
	watchEvery = 100 * time.Millisecond
)

// Reasons why a connection to the broker ends.
var (
	errBrokerLost  = errors.New("connection to the broker was lost")
	errUnconfirmed = errors.New("the broker did not confirm a message within its arrival bound")
	errLate        = errors.New("the time to send a message has run out")
	errChannelOpen = errors.New("the broker did not close a channel in time")
)

// channel is a worker's channel. The session decides about its messages and about its life. The
// connection's lock guards the other fields.
type channel struct {
	*session.Channel
	// number tells the channel from all others of the sidecar.
	number uint64
	// waits has, for each delivery whose lease is awaited, the function that cancels the wait.
	waits map[*session.Arrival]context.CancelFunc
	// dropsResults is set when a refusal that may pass has closed the channel. Only the decider uses it.
	dropsResults bool
}

// newChannel returns the channel that a session has opened.
func (s *Server) newChannel(ch *session.Channel) *channel {
	return &channel{Channel: ch, number: s.channels.Add(1), waits: make(map[*session.Arrival]context.CancelFunc)}
}

// core is the session's part of a channel; nil where there is no channel.
func (ch *channel) core() *session.Channel {
	if ch == nil {
		return nil
	}
	return ch.Channel
}

// conn is one worker's connection and its own connection to the broker.
type conn struct {
	s      *Server
	log    *zap.Logger
	client net.Conn
	intake *intake
	cr     *bufio.Reader
	up     net.Conn
	ur     *bufio.Reader
	// clientWriter has what the worker is still to get.
	clientWriter *clientWriter

	// frameMax is the worker's frame size, upFrameMax the one towards the broker.
	frameMax   int
	upFrameMax int
	// heartbeat is the worker's, upHeartbeat the one towards the broker.
	heartbeat, upHeartbeat time.Duration
	// product is the name that the worker's client gives itself.
	product string
	// hearsBlocked is set when the worker's client takes connection.blocked and connection.unblocked.
	hearsBlocked bool
	// user names the worker's own user at the broker. It is empty when the worker uses the sidecar's
	// user. exchanges are those to which the user is known to have the right to publish. Only the
	// decider uses exchanges.
	user      string
	exchanges map[string]bool
	// vhost is the virtual host that the worker opened.
	vhost string
	// worker is the worker that has logged in; nil when no workers are configured by name.
	worker *workers.Worker

	ctx    context.Context
	cancel context.CancelFunc
	// urgent are small frames for the broker that overtake the queue.
	urgent chan []byte
	// tasks are functions that other goroutines have the decider call. handing counts the goroutines
	// that wait for the leases of deliveries.
	tasks   chan func(toBroker chan<- outbound)
	handing sync.WaitGroup

	// room bounds the bytes in the queue between the decider and the forwarder.
	room *semaphore.Weighted
	// unconfirmed counts fenced messages that the broker has not confirmed.
	unconfirmed atomic.Int64
	// settling is locked while messages are handed over to settlement, so that settlement gets them in
	// the order in which they were accepted.
	settling sync.Mutex

	// namings has, for each repeatable message, the log entry that names its presence queue.
	namingsMu sync.Mutex
	namings   map[*fence.Accepted]*naming

	mu sync.Mutex
	// changed is closed by notify, so that the callers of await check their conditions again. It is
	// nil while nobody waits.
	changed chan struct{}
	// session decides about messages and channels. channels has the same keys as the session's own
	// map.
	session  *session.Session
	channels map[uint16]*channel
	presence presence
	// blocked is set while the broker reads nothing from this connection because it is short of memory
	// or disk. freed is the time at which the broker went on reading.
	blocked bool
	freed   time.Time
	// losses counts the leases that the sidecar has lost since the connection began.
	losses int
	// err is why the connection to the broker was cut.
	err error
	// stopping is set when the server shuts down.
	stopping bool
	// leaving is set when connection.close is on its way, from the worker or from the broker.
	leaving bool
	// ended is set when nothing more is read from the worker: it broke the protocol, or the broker has
	// ended the connection.
	ended bool
	// upWrote is the time of the last write to the broker.
	upWrote time.Time
	// uncommitted are the publishes of all open transactions. Only the decider uses them.
	uncommitted map[*session.Message]*uncommitted
}

// newConn prepares a connection; run does the work.
func newConn(s *Server, client net.Conn) *conn {
	c := &conn{
		s: s, log: s.opts.Logger.With(zap.String("adapter", "rabbit")), client: client, intake: &intake{conn: client, told: s.opts.OnBytes},
		urgent: make(chan []byte, 64), tasks: make(chan func(chan<- outbound), maxTasks), channels: make(map[uint16]*channel),
		namings: make(map[*fence.Accepted]*naming), room: semaphore.NewWeighted(queueBytes),
	}
	c.cr = bufio.NewReaderSize(c.intake, 64<<10)
	c.session = session.New(c.rules())
	c.clientWriter = newClientWriter(client, func() bool { return c.unconfirmed.Load() > 0 }, s.opts.OnBytes)
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if t, ok := client.(*net.TCPConn); ok {
		_ = t.SetNoDelay(true)
	}
	return c
}

// notify has all callers of await check their conditions again.
func (c *conn) notify() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

// stop ends the connection in an orderly way.
func (c *conn) stop() {
	c.mu.Lock()
	c.stopping = true
	c.mu.Unlock()
	_ = c.client.SetReadDeadline(time.Unix(1, 0))
}

// cut resets the connection to the broker. The kernel drops the bytes that it has not sent yet, so
// that no message arrives late. When cut is called several times, the first reason is kept.
func (c *conn) cut(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = err
		c.session.Lose()
	}
	up := c.up
	c.mu.Unlock()
	if up != nil {
		upstream.Reset(up)
	}
	c.cancel()
	c.clientWriter.loosen()
	_ = c.client.SetReadDeadline(time.Unix(1, 0))
	c.notify()
}

// failure returns why the connection was cut.
func (c *conn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// run carries one worker from its first byte to its last.
func (c *conn) run() {
	defer c.cancel()
	defer func() { _ = c.client.Close() }()
	if err := c.handshake(); err != nil {
		c.log.Info("a connection did not get through its handshake", zap.Error(err))
		if c.up != nil {
			_ = c.up.Close()
		}
		return
	}
	_ = c.client.SetDeadline(time.Time{})
	_ = c.up.SetDeadline(time.Time{})
	go c.clientWriter.write() // ended by farewell
	if c.stopped() {
		c.stop()
	}

	batches := make(chan []command, readAhead)
	toBroker := make(chan outbound, 2*batchCommands) // its bytes are bounded by room
	var pipeline, broker, watch sync.WaitGroup
	watching, stopWatching := context.WithCancel(context.Background())
	watch.Go(func() { c.watch(watching) })
	broker.Go(c.readBroker)
	pipeline.Go(func() { defer close(batches); c.readClient(batches) })
	pipeline.Go(func() { defer close(toBroker); c.decide(batches, toBroker) })
	pipeline.Go(func() { c.forward(toBroker) })
	pipeline.Wait()
	// The broker reader may wait for room in the worker's queue. dismiss frees what is held for the
	// worker.
	c.dismiss()
	if c.isLeaving() {
		// The broker's close-ok is still to come.
		_ = c.up.SetReadDeadline(time.Now().Add(linger))
		defer time.AfterFunc(linger, c.clientWriter.loosen).Stop()
	} else {
		c.mu.Lock()
		c.leaving = c.leaving || c.err == nil
		c.mu.Unlock()
		_ = c.up.Close()
		c.clientWriter.loosen()
	}
	broker.Wait()
	_ = c.up.Close()
	stopWatching()
	watch.Wait()
	c.cancel()
	c.handing.Wait()
	c.abandonAll()
	c.farewell()
}

// dismiss ends every channel for a worker that has gone. Its deliveries go back to their queues at
// the broker.
func (c *conn) dismiss() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.session.Dismiss()
	c.advanceAll()
}

// stopped reports whether the server is shutting down.
func (c *conn) stopped() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stopping
}

// finished reports whether nothing more is to be read from the worker.
func (c *conn) finished() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stopping || c.ended || c.err != nil
}

// isLeaving reports whether a connection.close is on its way.
func (c *conn) isLeaving() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leaving && c.err == nil
}

// farewell tells the worker why the connection ends, unless the broker or the worker has ended it
// in order.
func (c *conn) farewell() {
	c.mu.Lock()
	err, stopping, leaving := c.err, c.stopping, c.leaving
	c.mu.Unlock()
	text := ""
	switch {
	case stopping:
		text = "CONNECTION_FORCED - shutting_down: the sidecar ends"
	case err != nil && !leaving:
		c.log.Warn("connection to the broker ended", zap.Error(err))
		text = "CONNECTION_FORCED - " + string(leaseclient.CodeUpstreamUnavailable) + ": the connection to the broker was lost; accepted messages are delivered"
	}
	if text != "" {
		_ = c.clientWriter.inject(0, wire.Close{Code: amqp091.ConnectionForced, Text: text}.Append(nil, 0, wire.ConnectionClose))
	}
	c.clientWriter.close(linger)
	c.lastWords()
}

// lastWords gives a worker time to read the last frames before its socket is closed. It reads what
// the worker still sends: a close with unread bytes resets the connection, and the worker would
// lose those frames.
func (c *conn) lastWords() {
	if t, ok := c.client.(*net.TCPConn); ok {
		_ = t.CloseWrite()
	}
	_ = c.client.SetReadDeadline(time.Now().Add(linger))
	_, _ = io.Copy(io.Discard, io.LimitReader(c.client, clientQueueHard))
}

// channel returns a channel's state; nil when it is not open.
func (c *conn) channel(id uint16) *channel {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.channels[id]
}

// dropping reports whether a channel has ended, so that further commands on it are dropped.
func (c *conn) dropping(ch *channel) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return ch.Ended()
}
