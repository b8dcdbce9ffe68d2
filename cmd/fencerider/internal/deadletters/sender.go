package deadletters

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/rabbit/wire"
)

const (
	// batchSize is how many jobs are resent before their originals are acknowledged. It is
	// therefore also the largest number of jobs that a failure can duplicate.
	batchSize = 100
	// maxUserIDs limits the size of the cache that records which user-id properties RabbitMQ
	// accepts.
	maxUserIDs = 1000
)

// sender publishes dead-lettered jobs back to their job queue, and waits for publisher confirms.
type sender struct {
	conn   *connection
	queues Queues
	router *router
	// mayCopyRefused is set if the job queue may have "overflow: reject-publish-dlx". When such a
	// queue is full, RabbitMQ dead-letters a copy of every job that it refuses, so jobs are sent
	// one at a time to limit the duplicates to one.
	mayCopyRefused bool

	// unconfirmed maps publish sequence numbers to the jobs that are waiting for a publisher
	// confirm.
	unconfirmed map[uint64]*job
	confirmed   []*job

	// exchanges, userIDs and largest record which exchanges, user-id properties and body sizes
	// RabbitMQ has accepted so far. A job with anything untested is published on its own, because a
	// refused publish closes the channel and loses the pending confirms of other jobs.
	exchanges, userIDs map[string]bool
	largest            int

	// skipReasons counts the jobs that couldn't be resent, by reason. skipped is their total.
	skipReasons map[string]int
	skipped     int
	// keysLost counts the jobs that were resent with the queue's name instead of their original
	// routing key.
	keysLost int
	// usedOriginal is set once any job has been resent through its original exchange.
	usedOriginal bool
	wasFull      bool
}

func newSender(conn *connection, q Queues, t topology, mayCopyRefused bool) *sender {
	s := &sender{
		conn:           conn,
		queues:         q,
		mayCopyRefused: mayCopyRefused,
		unconfirmed:    map[uint64]*job{},
		exchanges:      map[string]bool{},
		userIDs:        map[string]bool{},
		skipReasons:    map[string]int{},
	}
	s.router = &router{
		conn: conn, queues: q, topology: t, awaitConfirms: s.awaitConfirms,
		isBound: map[string]bool{}, isQueue: map[string]bool{}, isRefused: map[string]bool{},
	}
	return s
}

// send publishes up to count jobs from next, which returns nil when no jobs are left, and waits for
// their publisher confirms. It returns the confirmed jobs in delivery order, even if it also
// returns an error.
func (s *sender) send(count int, next func() (*job, error)) (confirmed []*job, err error) {
	for ; err == nil && count > 0; count-- {
		var j *job
		if j, err = next(); j == nil || err != nil {
			break
		}
		err = s.publish(j)
		j.body = nil
	}
	if err == nil {
		err = s.awaitConfirms()
	}
	confirmed, s.confirmed = s.confirmed, nil
	slices.SortFunc(confirmed, func(a, b *job) int { return cmp.Compare(a.Tag, b.Tag) })
	return confirmed, err
}

// attemptHeaders matches the headers that a resend removes: those that workers and sidecars use to
// count a job's attempts, and those that describe its route.
var attemptHeaders = regexp.MustCompile(`^(x-(death|delivery-count|acquired-count|(first|last)-death-.*)|B?CC|` +
	keysHeader + `|` + wire.HeaderFirstExchange + `|` + wire.HeaderCopies + `)$`)

func isAttemptHeader(header string) bool { return attemptHeaders.MatchString(header) }

const (
	foreignUser = "their user-id property names another user, so resending them requires the RabbitMQ user tag impersonator"
	// keyAdvice is appended to messages about jobs whose routing key can't be preserved.
	keyAdvice = "to preserve routing keys, see docs/dead-letter-queues.md#routing-keys-of-resent-jobs"
)

// publish resends j. If only this job can't be resent, publish counts it as skipped and returns
// nil.
func (s *sender) publish(j *job) error {
	if j.properties == nil {
		return s.skip("their AMQP properties cannot be parsed")
	}
	userID, hasUserID := j.properties.UserID()
	isAccepted, isKnown := s.userIDs[userID]
	if hasUserID && isKnown && !isAccepted {
		return s.skip(foreignUser)
	}
	to, err := s.router.find(routeOf(j, s.queues.Queue))
	losesKey := errors.Is(err, errKeyLost)
	if errors.Is(err, errKeyNeeded) {
		return s.skip("their routing key may also be the name of another queue, which would receive a copy, " +
			"and without that key RabbitMQ could drop them the next time they fail; " + keyAdvice)
	} else if err != nil && !losesKey {
		return err
	}
	header := wire.Header{BodySize: uint64(len(j.body)), Properties: j.properties.Rewrite(isAttemptHeader, to.headers, "")}.Append(nil, channel)
	if len(header) > s.conn.client.FrameMax {
		return s.skip(fmt.Sprintf("their AMQP properties exceed the frame size of %d bytes", s.conn.client.FrameMax))
	}

	permission := to.exchange
	if to.isOriginal && s.router.topology.mayRefuseKeys {
		permission += "\x00" + to.key + "\x00" + string(to.headers)
	}
	goesAlone := s.mayCopyRefused || !s.exchanges[permission] || hasUserID && !isKnown || len(j.body) > s.largest
	if goesAlone {
		if err := s.awaitConfirms(); err != nil {
			return err
		}
	}
	frames := append(wire.Publish{Exchange: to.exchange, RoutingKey: to.key, Mandatory: true}.Append(nil, channel), header...)
	s.usedOriginal = s.usedOriginal || to.isOriginal
	s.conn.published++
	s.unconfirmed[s.conn.published] = j
	err = s.conn.send(wire.AppendBody(frames, channel, j.body, s.conn.client.FrameMax))
	if err == nil && goesAlone {
		if err = s.awaitConfirms(); err != nil {
			return s.handleRefusal(j, to, err)
		}
		if len(s.exchanges) < maxKnownNames {
			s.exchanges[permission] = true
		}
		s.largest = max(s.largest, len(j.body))
		s.rememberUserID(j, true)
	}
	if err == nil && losesKey {
		s.keysLost++
	}
	return err
}

func (s *sender) rememberUserID(j *job, isAccepted bool) {
	if userID, hasUserID := j.properties.UserID(); hasUserID && len(s.userIDs) < maxUserIDs {
		s.userIDs[userID] = isAccepted
	}
}

// handleRefusal handles the failed publish of a job that was sent on its own, where possible by
// trying another exchange or skipping the job. It returns nil if the resend can continue with other
// jobs.
func (s *sender) handleRefusal(j *job, to address, failure error) error {
	code := closeCode(failure)
	if code != amqp091.PreconditionFailed && code != amqp091.AccessRefused {
		return failure
	}
	clear(s.unconfirmed)
	if err := s.conn.reopen(); err != nil {
		return err
	}
	switch {
	case code == amqp091.AccessRefused && to.isOriginal:
		s.router.isRefused[to.exchange] = true
		return s.publish(j)
	case code == amqp091.AccessRefused && to.exchange != "":
		s.router.isForbidden = true
		return s.publish(j)
	case code == amqp091.AccessRefused:
		return errNoWritePermission
	case closeReasonContains(failure, "user_id"):
		s.rememberUserID(j, false)
		return s.skip(foreignUser)
	case closeReasonContains(failure, "message size"):
		return s.skip("they are larger than RabbitMQ's max_message_size")
	}
	return s.skip("RabbitMQ refused them with AMQP code 406; see RabbitMQ's log for the reason")
}

// skip records that a job stays in the dead-letter queue for the given reason. It always returns
// nil, because a skipped job doesn't fail the batch.
func (s *sender) skip(cause string) error {
	s.skipped++
	s.skipReasons[cause]++
	return nil
}

// awaitConfirms waits until RabbitMQ has acked or nacked every published job.
func (s *sender) awaitConfirms() (failure error) {
	for len(s.unconfirmed) > 0 {
		f, err := s.conn.await(wire.BasicAck, wire.BasicNack, wire.BasicReturn)
		// Stop at a basic.return. RabbitMQ also confirms a returned message, so later confirms
		// wouldn't prove that a job was delivered. A missing exchange is handled the same way,
		// because the resend exchange is deleted along with the job queue.
		if closeCode(err) == amqp091.NotFound || err == nil && f.Method() == wire.BasicReturn {
			if s.usedOriginal {
				return errUnrouted // later jobs may have reached the queue through other bindings
			}
			return errQueueDeleted
		}
		if err != nil {
			return err
		}
		last, multiple, err := wire.ParseAck(f.Payload())
		if err != nil {
			return err
		}
		for number, j := range s.unconfirmed {
			if number != last && (!multiple || number > last) {
				continue
			}
			delete(s.unconfirmed, number)
			if f.Method() == wire.BasicAck {
				s.confirmed = append(s.confirmed, j)
			} else {
				s.wasFull, failure = true, errQueueFull
			}
		}
	}
	return failure
}

// isOutcomeKnown reports whether, after this error from [sender.send], every unconfirmed job is
// known not to have reached the job queue.
func isOutcomeKnown(err error) bool {
	return errors.Is(err, errQueueFull) || errors.Is(err, errQueueDeleted) || errors.Is(err, errNoWritePermission)
}

// finish closes the router, and prints a warning if any jobs lost their routing key. If jobs were
// skipped, it returns an error with one line per reason.
func (s *sender) finish(p Printer) error {
	s.router.close()
	if s.keysLost > 0 {
		p.progress(s.queues,
			"warning: jobs resent with the queue's name instead of their original routing key: %d; %s", s.keysLost, keyAdvice)
	}
	var lines []error
	for _, cause := range slices.Sorted(maps.Keys(s.skipReasons)) {
		lines = append(lines, fmt.Errorf("queue %s: jobs that could not be resent: %d; %s", s.queues.Queue, s.skipReasons[cause], cause))
	}
	if s.wasFull && s.mayCopyRefused {
		const twice = "queue %s: if the queue's overflow setting is reject-publish-dlx, the job that it refused is now in %s twice"
		lines = append(lines, fmt.Errorf(twice, s.queues.Queue, s.queues.deadQueue()))
	}
	return errors.Join(lines...)
}
