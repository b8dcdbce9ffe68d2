package deadletters

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// maxBody is the largest message size that RabbitMQ can be configured to accept.
	maxBody = 512 << 20
	// idleTimeout is how long to wait for a delivery before checking whether the queue is empty.
	// Another client may have taken the remaining messages.
	idleTimeout = 2 * time.Second
	// lowPriority is the priority for a consumer that should receive a message only if no other
	// consumer can take it.
	lowPriority = -1
)

// job is a message that was delivered from the dead-letter queue.
type job struct {
	wire.Delivery
	// properties is nil if the message's properties can't be parsed.
	properties *wire.Properties
	// size is the length of the body, and headerSize is the length of the encoded properties, both
	// in bytes.
	size, headerSize int
	// body is the buffered message body. It is set to nil once the job has been published, to free
	// the memory.
	body []byte
}

// receiver reads messages from a dead-letter queue.
type receiver struct {
	conn  *connection
	queue string
	// isEmpty reports whether the queue has no ready messages. It asks the broker on a separate
	// connection.
	isEmpty func() (bool, error)
	// usesGet makes the receiver use basic.get instead of consumers. It is set for an auto-delete
	// queue, which RabbitMQ would delete with all its messages when the last consumer stops.
	// basic.get is safe here, because only classic queues can be auto-delete, and they preserve the
	// order of requeued messages.
	usesGet bool
	// consumers counts the consumers started so far, and received counts the messages delivered so
	// far.
	consumers, received int
}

// newReceiver returns a receiver that consumes on conns.source, and checks the queue length on
// conns.target. The receiver calls awaitConfirms before each check, because a request on
// conns.target would discard any pending publisher confirms.
func newReceiver(conns connPair, q Queues, isAutoDelete bool, awaitConfirms func() error) *receiver {
	return &receiver{conn: conns.source, queue: q.deadQueue(), usesGet: isAutoDelete, isEmpty: func() (bool, error) {
		if err := awaitConfirms(); err != nil {
			return false, err
		}
		waiting, err := conns.target.length(q.deadQueue())
		return waiting == 0, err
	}}
}

// consumerTag returns the tag of the most recently started consumer. Tags sort in the order in
// which the consumers started, because RabbitMQ 3 requeues their messages in tag order when the
// channel closes.
func (r *receiver) consumerTag() string { return fmt.Sprintf("fencerider-letters-%06d", r.consumers) }

// setPrefetch sets the prefetch count for the next consumer. Any deliveries that arrive while it
// waits for the reply are discarded.
func (r *receiver) setPrefetch(n int) error {
	_, err := r.conn.call(wire.Qos{Messages: uint16(n)}.Append(nil, channel), wire.BasicQosOK)
	return err
}

// consume starts a consumer with the given priority. It does nothing if the receiver uses
// basic.get.
func (r *receiver) consume(priority int64) error {
	if r.usesGet {
		return nil
	}
	r.consumers++
	return r.conn.send(wire.AppendPriorityConsume(nil, channel, r.queue, r.consumerTag(), priority))
}

// replaceConsumer cancels the most recent consumer and starts a new one. The old consumer's
// unacknowledged messages aren't requeued.
func (r *receiver) replaceConsumer() error {
	if r.usesGet {
		return nil
	}
	if err := r.conn.send(wire.AppendCancel(nil, channel, r.consumerTag())); err != nil {
		return err
	}
	return r.consume(0)
}

// cancel cancels the most recent consumer and waits for RabbitMQ's reply. This also flushes earlier
// acknowledgements: a channel buffers them while its quorum queue is lagging, and replies only
// after forwarding them.
func (r *receiver) cancel() error {
	if r.usesGet {
		return nil
	}
	_, err := r.conn.call(wire.AppendConfirmedCancel(nil, channel, r.consumerTag()), wire.BasicCancelOK)
	return err
}

// acknowledge acknowledges the jobs, which removes them from the dead-letter queue.
func (r *receiver) acknowledge(jobs []*job) error {
	var frames []byte
	for _, j := range jobs {
		frames = wire.AppendAck(frames, channel, j.Tag)
	}
	return r.conn.send(frames)
}

// next returns the next delivery, or nil if the queue is empty. The caller must read the delivery's
// body before it calls next again.
func (r *receiver) next() (*job, error) {
	if r.usesGet {
		f, err := r.conn.call(wire.AppendGet(nil, channel, r.queue), wire.BasicGetOK, wire.BasicGetEmpty)
		if err != nil || f.Method() == wire.BasicGetEmpty {
			return nil, err
		}
		return r.readHead(f)
	}
	wasEmpty := false
	for end := time.Now().Add(replyTimeout); time.Now().Before(end); {
		f, err := r.conn.poll(time.Now().Add(idleTimeout))
		switch {
		case err == nil:
			return r.readHead(f)
		case !errors.Is(err, errIdle):
			return nil, err
		case wasEmpty:
			// The queue was empty at the previous check, and nothing has arrived since. The extra
			// wait allows for messages that the queue sent just before that check.
			return nil, nil
		}
		if wasEmpty, err = r.isEmpty(); err != nil {
			return nil, err
		}
	}
	return nil, errDeliveryTimeout
}

func (r *receiver) readHead(deliver wire.Frame) (*job, error) {
	if deliver.Method() != wire.BasicDeliver && deliver.Method() != wire.BasicGetOK {
		return nil, wire.ErrSyntax
	}
	r.received++
	delivery, err := wire.ParseDelivery(deliver.Method(), deliver.Payload())
	if err != nil {
		return nil, err
	}
	f, err := r.conn.next(time.Now().Add(replyTimeout))
	if err != nil {
		return nil, err
	}
	header, properties := wire.ParseContent(f)
	if f.Type() != wire.FrameHeader || header.BodySize > maxBody {
		return nil, wire.ErrSyntax
	}
	return &job{Delivery: delivery, properties: properties, size: int(header.BodySize), headerSize: len(header.Properties)}, nil
}

// streamBody copies the body of the most recent delivery to w, frame by frame. It ignores write
// errors, so w must be a writer that can't fail.
func (r *receiver) streamBody(j *job, w io.Writer) error {
	for left := j.size; left > 0; {
		f, err := r.conn.next(time.Now().Add(replyTimeout))
		if err != nil {
			return err
		}
		if f.Type() != wire.FrameBody {
			return wire.ErrSyntax
		}
		_, _ = w.Write(f.Payload())
		left -= len(f.Payload())
	}
	return nil
}

// bufferBody is like [receiver.streamBody], but also stores the body in j.
func (r *receiver) bufferBody(j *job, w io.Writer) error {
	body := bytes.NewBuffer(make([]byte, 0, j.size))
	err := r.streamBody(j, io.MultiWriter(body, w))
	j.body = body.Bytes()
	return err
}
