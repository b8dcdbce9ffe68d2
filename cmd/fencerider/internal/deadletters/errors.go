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
	errInterrupted       knownError = "interrupted"
	errAlarm             knownError = "RabbitMQ is short of memory or disk, and takes no message"
	errQueueFull         knownError = "is full, or cannot store a job"
	errQueueDeleted      knownError = "has been deleted"
	errUnrouted          knownError = "has been deleted, or an exchange or binding that led to it has changed; repeat the command"
	errDeliveryTimeout   knownError = "its dead letters were not delivered within 30 s; stop other consumers of them"
	errNoWritePermission knownError = "the user lacks a permission: it must write to amq.default"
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
	const broken = "the connection to RabbitMQ has broken"
	switch code := closeCode(err); {
	case code == amqp091.AccessRefused:
		return "the user lacks a permission; docs/dead-letters.md#with-a-login lists them"
	case code == amqp091.ConnectionForced:
		return "RabbitMQ has closed the connection, as it does when it stops or an administrator closes it"
	case closeReasonContains(err, "queue limit"):
		return "the virtual host allows no further queue; raise its limit max-queues"
	case code != 0:
		return fmt.Sprintf("RabbitMQ has refused a step with the code %d; its log has the reason", code)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Sprintf("RabbitMQ has not answered within %.0f s", replyTimeout.Seconds())
	case errors.Is(err, wire.ErrSyntax), errors.Is(err, wire.ErrFrameTooLarge):
		return broken + ": it has carried a malformed, oversized or unexpected frame"
	case isTLSFailure(err):
		return broken + ": TLS has failed"
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return broken + ": it was reset"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return broken + ": the other side has closed it"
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
