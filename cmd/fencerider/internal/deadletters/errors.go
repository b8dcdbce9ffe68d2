package deadletters

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

// knownError is an error with a fixed text, which is safe to print because it can't contain job
// data.
type knownError string

func (e knownError) Error() string { return string(e) }

const (
	errInterrupted  knownError = "interrupted"
	errAlarm        knownError = "RabbitMQ is blocking publishers because of a memory or disk alarm"
	errQueueFull    knownError = "the queue is full or cannot store the job"
	errQueueDeleted knownError = "the queue has been deleted"
	errUnrouted     knownError = "the queue has been deleted, or an exchange or binding that routed to it has changed; " +
		"run the command again"
	errDeliveryTimeout knownError = "RabbitMQ delivered no dead-lettered message for 30 s; " +
		"stop any other consumers of the dead-letter queue"
	errNoWritePermission knownError = "the RabbitMQ user needs write permission on the exchange amq.default"
)

// interruption returns [errInterrupted] if ctx is done, and nil otherwise.
func interruption(ctx context.Context) error {
	if ctx.Err() != nil {
		return errInterrupted
	}
	return nil
}

// closeCode returns the AMQP reply code with which the broker closed the channel or connection, or
// zero if err is any other error.
func closeCode(err error) int {
	if refused, is := errors.AsType[*upstream.RefusedError](err); is {
		return int(refused.Code)
	}
	return 0
}

// closeReasonContains reports whether the broker closed the channel or connection with a reason
// that contains text.
func closeReasonContains(err error, text string) bool {
	refused, is := errors.AsType[*upstream.RefusedError](err)
	return is && strings.Contains(refused.Text, text)
}

// queueError is a failed AMQP operation on a queue. Its message paraphrases the cause instead of
// quoting it, because the broker's error text can contain job data.
type queueError struct {
	queue string
	cause error
}

func (e queueError) Unwrap() error { return e.cause }
func (e queueError) Error() string { return "queue " + e.queue + ": " + describeFailure(e.cause) }

func describeFailure(err error) string {
	if known, is := errors.AsType[knownError](err); is {
		return string(known)
	}
	const broken = "the connection to RabbitMQ was lost"
	switch code := closeCode(err); {
	case code == amqp091.AccessRefused:
		return "the RabbitMQ user lacks a permission; the required permissions are listed in docs/dead-letter-queues.md#permissions-for-the-rabbitmq-user"
	case code == amqp091.ConnectionForced:
		return "RabbitMQ closed the connection, either because it is shutting down or at an administrator's request"
	case isQueueLimit(err):
		return "the virtual host has reached its queue limit; raise max-queues"
	case code != 0:
		return fmt.Sprintf("RabbitMQ refused a request with AMQP code %d; see RabbitMQ's log for the reason", code)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Sprintf("RabbitMQ did not respond within %.0f s", replyTimeout.Seconds())
	case errors.Is(err, wire.ErrSyntax), errors.Is(err, wire.ErrFrameTooLarge):
		return broken + ": received a malformed, oversized or unexpected AMQP frame"
	case isTLSFailure(err):
		return broken + ": TLS error"
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return broken + ": connection reset"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return broken + ": closed by the remote host"
	}
	return broken
}

func isTLSFailure(err error) bool {
	_, isBadRecord := errors.AsType[tls.RecordHeaderError](err)
	// Package crypto/tls reports a TLS alert as a net.OpError whose Op is "remote error" or "local
	// error".
	op, isOp := errors.AsType[*net.OpError](err)
	return isBadRecord || isOp && (op.Op == "remote error" || op.Op == "local error")
}
