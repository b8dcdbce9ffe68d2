package deadletters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/proxy/why"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// window is how many jobs are on their way together, and so how many a failure can double.
	window = 100
	// maxBody is the largest message that RabbitMQ can be set to accept.
	maxBody = 512 << 20
	// maxUserIDs bounds the user ids whose fate is remembered.
	maxUserIDs = 1000
	// idleTime without a delivery means that somebody else may have taken the other dead letters.
	idleTime         = 2 * time.Second
	progressInterval = 2 * time.Second
)

var (
	errFull     = errors.New("is full, or cannot store a job")
	errGone     = errors.New("has been deleted")
	errWithheld = errors.New("its dead letters were not delivered within 30 s; stop other consumers of them")
)

// move is the resend of one queue. It holds one job in memory.
//
// It works in rounds: it publishes a window of dead letters, waits for their confirms, and acknowledges them. The deliveries
// have their own connection, so that TCP holds them back meanwhile. A refused job stays unacknowledged until that connection
// closes, and so keeps its place.
type move struct {
	Login
	queue          string
	source, target *connection

	total, taken, moved int
	// held counts the refused jobs that take up the window of the present consumer. consumers counts the consumers so far.
	held, consumers int
	// prefetch is the window of the present consumer.
	prefetch int
	// unconfirmed has the delivery tag for each sequence number of the target's channel.
	unconfirmed map[uint64]uint64
	published   uint64
	confirmed   []uint64

	// A refusal closes the channel, and loses the confirms of other jobs. So a job is published alone unless RabbitMQ has
	// accepted its user id, and a body of its size.
	userIDs  map[string]bool
	largest  int
	refusals map[string]int
}

type job struct {
	tag        uint64
	properties *wire.Properties
	body       []byte
}

func (m *move) run(ctx context.Context) (err error) {
	if m.total == 0 {
		return nil
	}
	if m.source, err = m.connect(ctx); err != nil {
		return err
	}
	defer m.source.close()
	if m.target, err = m.connect(ctx); err != nil {
		return err
	}
	defer m.target.close()
	m.unconfirmed = map[uint64]uint64{}
	// A failure returns each fetched job, which counts towards a delivery limit. So jobs go alone until the queue has taken one.
	if err := m.setPrefetch(1); err != nil {
		return err
	}
	if err := m.source.send(m.appendConsume(nil)); err != nil {
		return err
	}
	for shown := time.Now(); err == nil && m.taken < m.total; {
		err = m.round()
		if time.Since(shown) > progressInterval {
			shown = time.Now()
			fmt.Fprintf(m.Progress, "queue %s: %d of %d\n", why.Printable(m.queue), m.moved, m.total)
		}
	}
	// A channel holds acknowledgements back while its quorum queue is behind. The reply to a cancel comes after them.
	cancel := wire.AppendMethod(nil, channel, wire.BasicCancel, append(wire.AppendShort(nil, m.consumer()), 0))
	_, cancelErr := m.source.ask(cancel, wire.BasicCancelOK)
	return cmp.Or(err, cancelErr)
}

// setPrefetch sets the window of the next consumer. No delivery may be on its way.
func (m *move) setPrefetch(n int) error {
	m.prefetch = n
	_, err := m.source.ask(wire.Qos{Messages: uint16(n)}.Append(nil, channel), wire.BasicQosOK)
	return err
}

func (m *move) consumer() string { return fmt.Sprint("resend-", m.consumers) }

func (m *move) appendConsume(frames []byte) []byte {
	const noArguments = "\x00\x00\x00\x00"
	m.consumers, m.held = m.consumers+1, 0
	return wire.AppendConsume(frames, channel, rabbitmq.DeadQueue(m.queue), m.consumer(), noArguments)
}

// round moves as many jobs as the consumer can get. After an error, it still acknowledges the confirmed ones.
func (m *move) round() (err error) {
	for free := m.prefetch - m.held; err == nil && free > 0 && m.taken < m.total; free-- {
		var j *job
		if j, err = m.take(); j != nil {
			m.taken++
			err = m.publish(j)
		}
	}
	if err == nil {
		err = m.awaitConfirms()
	}
	var frames []byte
	isTrial := m.moved == 0
	if err == nil && isTrial && len(m.confirmed) > 0 && m.taken < m.total {
		err = m.setPrefetch(min(window, m.total-m.taken))
	}
	if err == nil && m.taken < m.total && (isTrial || m.held >= window/2) {
		// A new consumer has a whole window. The old one's is full, so no delivery is on its way to it.
		frames = m.appendConsume(wire.AppendCancel(nil, channel, m.consumer()))
	}
	slices.Sort(m.confirmed)
	for _, tag := range m.confirmed {
		frames = wire.AppendAck(frames, channel, tag)
	}
	m.moved, m.confirmed = m.moved+len(m.confirmed), m.confirmed[:0]
	return cmp.Or(err, m.source.send(frames))
}

// take returns the next dead letter, or nil if none is left.
func (m *move) take() (*job, error) {
	isEmpty := false
	for end := time.Now().Add(replyTime); time.Now().Before(end); {
		f, err := m.source.next(time.Now().Add(idleTime))
		if err == nil && f.Method() == wire.BasicDeliver {
			return m.readJob(f)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, cmp.Or(err, wire.ErrSyntax)
		}
		// The queue may have sent its last dead letters just before it was counted, so one more wait has followed.
		if isEmpty {
			m.total = m.taken
			return nil, nil
		}
		if err := m.awaitConfirms(); err != nil {
			return nil, err
		}
		waiting, err := m.target.provenLength(rabbitmq.DeadQueue(m.queue))
		if err != nil {
			return nil, err
		}
		isEmpty = waiting == 0
	}
	return nil, errWithheld
}

func (m *move) readJob(deliver wire.Frame) (*job, error) {
	delivery, err := wire.ParseDelivery(wire.BasicDeliver, deliver.Payload())
	if err != nil {
		return nil, err
	}
	f, err := m.source.next(time.Now().Add(replyTime))
	if err != nil {
		return nil, err
	}
	header, properties := wire.ParseContent(f)
	if properties == nil || header.BodySize > maxBody {
		return nil, wire.ErrSyntax
	}
	j := &job{delivery.Tag, properties, make([]byte, 0, header.BodySize)}
	for uint64(len(j.body)) < header.BodySize {
		if f, err = m.source.next(time.Now().Add(replyTime)); err != nil || f.Type() != wire.FrameBody {
			return nil, cmp.Or(err, wire.ErrSyntax)
		}
		j.body = append(j.body, f.Payload()...)
	}
	return j, nil
}

// history matches the headers by which workers and sidecars count a job's attempts, and those that name further queues.
var history = regexp.MustCompile(`^(x-(death|delivery-count|acquired-count|(first|last)-death-.*)|B?CC)$`)

const foreignUser = "each has the user-id of another user, which needs the tag impersonator"

func (m *move) publish(j *job) error {
	header := wire.Header{BodySize: uint64(len(j.body)), Properties: j.properties.Rewrite(history.MatchString, nil, "")}.Append(nil, channel)
	userID, hasUserID := j.properties.UserID()
	isAccepted, isKnown := m.userIDs[userID]
	switch {
	case hasUserID && isKnown && !isAccepted:
		m.leave(foreignUser)
		return nil
	case len(header) > m.target.FrameMax:
		m.leave(fmt.Sprintf("each has properties of more than %d bytes", m.target.FrameMax))
		return nil
	}
	goesAlone := hasUserID && !isKnown || len(j.body) > m.largest
	if goesAlone {
		if err := m.awaitConfirms(); err != nil {
			return err
		}
	}
	frames := append(wire.Publish{RoutingKey: m.queue, Mandatory: true}.Append(nil, channel), header...)
	m.published++
	m.unconfirmed[m.published] = j.tag
	if err := m.target.send(wire.AppendBody(frames, channel, j.body, m.target.FrameMax)); err != nil || !goesAlone {
		return err
	}

	err := m.awaitConfirms()
	refused, isRefused := errors.AsType[*upstream.RefusedError](err)
	isForeign := isRefused && strings.Contains(refused.Text, "user_id")
	if hasUserID && (err == nil || isForeign) && len(m.userIDs) < maxUserIDs {
		m.userIDs[userID] = err == nil
	}
	if err == nil {
		m.largest = max(m.largest, len(j.body))
	}
	if refusal(err) != amqp091.PreconditionFailed {
		return err
	}
	cause := "RabbitMQ refuses each with the code 406, and its log has the reason"
	if isForeign {
		cause = foreignUser
	} else if strings.Contains(refused.Text, "message size") {
		cause = "each is larger than RabbitMQ's max_message_size"
	}
	clear(m.unconfirmed)
	m.published = 0
	m.leave(cause)
	return m.target.reopen()
}

// leave counts a job that stays a dead letter.
func (m *move) leave(cause string) {
	m.held++
	m.refusals[cause]++
}

// awaitConfirms waits until each published job is confirmed or refused.
func (m *move) awaitConfirms() (failure error) {
	for len(m.unconfirmed) > 0 {
		f, err := m.target.await(wire.BasicAck, wire.BasicNack, wire.BasicReturn)
		if err != nil {
			return err
		}
		if f.Method() == wire.BasicReturn {
			// A returned job is confirmed, too, so no later confirm counts.
			return errGone
		}
		last, multiple, err := wire.ParseAck(f.Payload())
		if err != nil {
			return err
		}
		for number, tag := range m.unconfirmed {
			if number != last && (!multiple || number > last) {
				continue
			}
			delete(m.unconfirmed, number)
			if f.Method() == wire.BasicAck {
				m.confirmed = append(m.confirmed, tag)
			} else {
				failure = errFull
			}
		}
	}
	return failure
}

// refused returns a line for each cause of a refusal, or nil.
func (m *move) refused() error {
	var lines []error
	for _, cause := range slices.Sorted(maps.Keys(m.refusals)) {
		lines = append(lines, fmt.Errorf("queue %s: jobs that stay dead letters: %d; %s", m.queue, m.refusals[cause], cause))
	}
	return errors.Join(lines...)
}
