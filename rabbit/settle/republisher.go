package settle

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// maxRepublishedName is the length of the longest queue name that fits in an exchange's name.
const maxRepublishedName = math.MaxUint8 - len(wire.RepublishExchangePrefix)

var (
	errHasBacklog = errors.New("later jobs in the queue would overtake them, and the queue may have a single active consumer; " +
		"if it has none, let the worker declare the queue on the channel from which it consumes")
	errCopyNacked   = errors.New("the queue rejects new messages, as a full queue does")
	errCopyReturned = errors.New("the queue is no longer bound to its republish exchange")
)

// Republisher publishes copies of waiting jobs to their own queue. It uses a fanout exchange that is
// bound only to that queue, so a copy keeps its routing keys and reaches no other subscriber.
//
// It has its own connection, so that a refusal or an alarm doesn't affect the worker. It is not safe
// for concurrent use, and after an error it can only be closed.
type Republisher struct {
	p        *publisher
	unwatch  func() bool
	exchange string
	// published counts the messages that were published on the open channel.
	published uint64
	// acceptsUser records whether RabbitMQ accepts a user_id. It refuses that of another user,
	// unless the sidecar's user is an impersonator.
	acceptsUser map[string]bool
	// failed is set if a copy may still be on its way.
	failed bool
}

// OpenRepublisher connects to the broker, and binds a queue to its republish exchange. If
// mustBeEmpty is set, it fails if the queue has ready messages. The connection is reset when ctx
// is done.
func OpenRepublisher(ctx context.Context, up *upstream.Broker, vhost, queue string, mustBeEmpty bool) (*Republisher, error) {
	if len(queue) > maxRepublishedName {
		return nil, fmt.Errorf("the queue's name is longer than %d bytes", maxRepublishedName)
	}
	nc, reader, err := up.Dial(ctx)
	if err != nil {
		return nil, err
	}
	r := &Republisher{
		p: newPublisher(nc, reader), unwatch: context.AfterFunc(ctx, func() { upstream.Reset(nc) }),
		exchange: wire.RepublishExchangePrefix + queue, acceptsUser: map[string]bool{up.URI.Username: true},
	}
	err = r.p.open(up.URI, vhost)
	if err == nil && mustBeEmpty {
		err = r.explain(r.checkEmpty(queue))
	}
	if err == nil {
		err = r.explain(r.bind(queue))
	}
	if err != nil {
		r.failed = !errors.Is(err, errHasBacklog)
		r.Close()
		return nil, err
	}
	return r, nil
}

// Close closes the connection.
func (r *Republisher) Close() {
	r.p.end(!r.failed)
	r.unwatch()
}

// explain replaces the broker's refusal for lack of a permission with an error that names it.
func (r *Republisher) explain(err error) error {
	if refusedWith(err, amqp091.AccessRefused) {
		return fmt.Errorf("the sidecar's RabbitMQ user needs the configure, write and read permissions on the exchange %s, "+
			"and the write permission on the queue", r.exchange)
	}
	return err
}

func refusedWith(err error, code uint16) bool {
	refusal, ok := errors.AsType[*upstream.RefusedError](err)
	return ok && refusal.Code == code
}

func (r *Republisher) call(request []byte, reply wire.Method) (wire.Frame, error) {
	if _, err := r.p.Write(request); err != nil {
		return nil, err
	}
	return r.p.Expect(reply)
}

// checkEmpty returns errHasBacklog if the queue has ready messages.
func (r *Republisher) checkEmpty(queue string) error {
	f, err := r.call(wire.AppendPassiveQueue(nil, publishChannel, queue), wire.QueueDeclareOK)
	if err != nil {
		return err
	}
	ready, _, err := wire.ParseQueueCounts(f.Payload())
	if err == nil && ready > 0 {
		return errHasBacklog
	}
	return err
}

// bind declares the exchange and binds the queue to it. The broker deletes the exchange together
// with the queue.
func (r *Republisher) bind(queue string) error {
	if _, err := r.call(wire.AppendFanoutExchange(nil, publishChannel, r.exchange), wire.ExchangeDeclareOK); err != nil {
		return err
	}
	_, err := r.call(wire.AppendBind(nil, publishChannel, queue, r.exchange, ""), wire.QueueBindOK)
	return err
}

// Publish publishes copies in order, and reports for each whether the broker has confirmed it, even
// after an error. An unconfirmed copy may have arrived as well.
func (r *Republisher) Publish(copies []wire.Copy) (isConfirmed []bool, err error) {
	isConfirmed = make([]bool, len(copies))
	for sent := 0; sent < len(copies) && err == nil; {
		var n int
		n, err = r.publishSome(copies[sent:], isConfirmed[sent:])
		sent += n
	}
	r.failed = err != nil
	return isConfirmed, r.explain(err)
}

// publishSome publishes the first copies together, and returns how many it has dealt with. The first
// copy with a new user_id goes alone, because RabbitMQ may refuse it by closing the channel.
func (r *Republisher) publishSome(copies []wire.Copy, isConfirmed []bool) (n int, err error) {
	var frames []byte
	for _, c := range copies {
		props, err := wire.ParseProperties(c.Properties)
		if err != nil {
			return 0, err
		}
		if len(c.Properties)+wire.HeaderSize+wire.Overhead > r.p.FrameMax {
			return 0, fmt.Errorf("a job's headers do not fit into a frame of %d bytes", r.p.FrameMax)
		}
		user, hasUser := props.UserID()
		accepts, isKnown := r.acceptsUser[user]
		if hasUser && !isKnown && n == 0 {
			return r.tryUser(user, c, isConfirmed[:1])
		}
		if hasUser && !isKnown {
			break
		}
		if hasUser && !accepts {
			c.Properties = props.WithoutUserID()
		}
		frames, n = r.appendCopy(frames, c), n+1
	}
	return n, r.send(frames, isConfirmed[:n])
}

// tryUser publishes one copy, and records whether RabbitMQ accepts its user_id. It returns 0 if the
// copy must be published again without that property.
func (r *Republisher) tryUser(user string, c wire.Copy, isConfirmed []bool) (n int, err error) {
	err = r.send(r.appendCopy(nil, c), isConfirmed)
	if r.acceptsUser[user] = !refusedWith(err, amqp091.PreconditionFailed); r.acceptsUser[user] {
		return 1, err
	}
	if _, err := r.p.Write(wire.AppendMethod(nil, publishChannel, wire.ChannelCloseOK, nil)); err != nil {
		return 0, err
	}
	r.published = 0
	return 0, r.p.OpenChannel(publishChannel)
}

func (r *Republisher) appendCopy(dst []byte, c wire.Copy) []byte {
	m := Message{Exchange: r.exchange, RoutingKey: c.RoutingKey, Mandatory: true, Body: c.Body}
	return m.AppendTo(dst, publishChannel, c.Properties, r.p.FrameMax)
}

// send writes one message for each element of isConfirmed, and waits for the broker's answers. It
// keeps waiting after a nack, because a copy whose confirm is ignored would run twice.
func (r *Republisher) send(frames []byte, isConfirmed []bool) error {
	if _, err := r.p.Write(frames); err != nil {
		return err
	}
	first := r.published + 1
	r.published += uint64(len(isConfirmed))
	for isAnswered := make([]bool, len(isConfirmed)); slices.Contains(isAnswered, false); {
		f, err := r.p.Expect(wire.BasicAck, wire.BasicNack, wire.BasicReturn)
		if err != nil {
			return err
		}
		if f.Method() == wire.BasicReturn {
			return errCopyReturned // the confirm that follows means nothing
		}
		answer, err := wire.ParseAcknowledgement(f.Method(), f.Payload())
		if err != nil {
			return err
		}
		for i := range isAnswered {
			if tag := first + uint64(i); !isAnswered[i] && (tag == answer.Tag || answer.Multiple && tag < answer.Tag) {
				isAnswered[i], isConfirmed[i] = true, f.Method() == wire.BasicAck
			}
		}
	}
	if slices.Contains(isConfirmed, false) {
		return errCopyNacked
	}
	return nil
}
