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
	// maxBody is the largest message that RabbitMQ can be set to accept.
	maxBody = 512 << 20
	// idleTimeout without a delivery means that somebody else may have taken the other dead letters.
	idleTimeout = 2 * time.Second
	// lowPriority is that of a consumer that should get no message which another consumer can take.
	lowPriority = -1
)

// job is a delivery from the dead-letter queue.
type job struct {
	wire.Delivery
	// properties is nil if they cannot be read.
	properties *wire.Properties
	// size is that of the body, and headerSize that of the properties.
	size, headerSize int
	// body is dropped when the job is published.
	body []byte
}

// receiver consumes a dead-letter queue.
type receiver struct {
	conn  *connection
	queue string
	// isEmpty asks the broker, on another connection, whether no message waits.
	isEmpty func() (bool, error)
	// usesGet is set for an auto-delete queue, which RabbitMQ deletes with all its messages when its
	// last consumer ends. The receiver then starts no consumer. Only a classic queue can be
	// auto-delete, and it keeps the order of requeued messages.
	usesGet bool
	// consumers counts the consumers so far, and taken the deliveries.
	consumers, received int
}

// newReceiver consumes on the source. settle waits for the confirms on the target, which a request
// on that connection would discard.
func newReceiver(conns connPair, q Queues, isAutoDelete bool, awaitConfirms func() error) *receiver {
	return &receiver{conn: conns.source, queue: q.deadQueue(), usesGet: isAutoDelete, isEmpty: func() (bool, error) {
		if err := awaitConfirms(); err != nil {
			return false, err
		}
		waiting, err := conns.target.length(q.deadQueue())
		return waiting == 0, err
	}}
}

// consumerTag returns the tag of the latest consumer. When a channel closes, RabbitMQ 3 requeues the
// messages of its consumers in the order of their tags.
func (r *receiver) consumerTag() string { return fmt.Sprintf("fencerider-letters-%06d", r.consumers) }

// setPrefetch sets the prefetch of the next consumer. It discards deliveries that are on their way.
func (r *receiver) setPrefetch(n int) error {
	_, err := r.conn.call(wire.Qos{Messages: uint16(n)}.Append(nil, channel), wire.BasicQosOK)
	return err
}

// consume starts a consumer.
func (r *receiver) consume(priority int64) error {
	if r.usesGet {
		return nil
	}
	r.consumers++
	return r.conn.send(wire.AppendPriorityConsume(nil, channel, r.queue, r.consumerTag(), priority))
}

// replaceConsumer cancels the latest consumer, which keeps its messages, and starts another one.
func (r *receiver) replaceConsumer() error {
	if r.usesGet {
		return nil
	}
	if err := r.conn.send(wire.AppendCancel(nil, channel, r.consumerTag())); err != nil {
		return err
	}
	return r.consume(0)
}

// cancel cancels the latest consumer. A channel holds acknowledgements back while its quorum queue
// is behind, and the reply comes after them.
func (r *receiver) cancel() error {
	if r.usesGet {
		return nil
	}
	_, err := r.conn.call(wire.AppendConfirmedCancel(nil, channel, r.consumerTag()), wire.BasicCancelOK)
	return err
}

// acknowledge removes messages from the queue.
func (r *receiver) acknowledge(jobs []*job) error {
	var frames []byte
	for _, j := range jobs {
		frames = wire.AppendAck(frames, channel, j.Tag)
	}
	return r.conn.send(frames)
}

// next returns the next delivery, or nil if no message is left. The caller must then read the body.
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
			// The queue may have sent its last messages just before it was counted, so one more wait
			// has followed.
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

// streamBody passes the body of the latest delivery to a writer that cannot fail, frame by frame.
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

// bufferBody is [receiver.streamBody], and also stores the body in the job.
func (r *receiver) bufferBody(j *job, w io.Writer) error {
	body := bytes.NewBuffer(make([]byte, 0, j.size))
	err := r.streamBody(j, io.MultiWriter(body, w))
	j.body = body.Bytes()
	return err
}
