package audit

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// LogQueue is the buffer of an asynchronous process log. It holds the lines that haven't been
// written to the output yet.
type LogQueue interface {
	// Urgently calls log, and waits until the lines that it logged have been written to the output.
	Urgently(ctx context.Context, log func()) error
	// Dropped returns the number of lines that were discarded because the queue was full.
	Dropped() uint64
}

// levelOf returns the log level for an audit event, which is normally info. If info is disabled,
// privileged events such as force-release and revoke are logged at warn so that they still appear.
func (l *Log) levelOf(e *Event) zapcore.Level {
	if e.EventType.Privileged() && !l.opts.Logger.Core().Enabled(zap.InfoLevel) {
		return zap.WarnLevel
	}
	return zap.InfoLevel
}

// onlyQueuedLog reports whether an asynchronous process log is the only audit record, in which case
// durable events must wait for it to be flushed. It returns false if the info level is disabled,
// because the log isn't a complete audit record then.
func (l *Log) onlyQueuedLog() bool {
	return len(l.writers) == 0 && l.opts.LogQueue != nil && l.opts.Logger.Core().Enabled(zap.InfoLevel)
}

// logDurably writes an event to the process log and waits until the line has been flushed. It
// returns an error if the line may have been dropped.
func (l *Log) logDurably(ctx context.Context, e Event) error {
	queue := l.opts.LogQueue
	var failure error
	err := queue.Urgently(ctx, func() {
		dropped := queue.Dropped()
		if _, failure = l.prepare(e); failure == nil && queue.Dropped() != dropped {
			failure = errors.New("cannot record the audit event: the process log is the only audit log, and its queue is full")
		}
	})
	if err != nil {
		return fmt.Errorf("cannot record the audit event: the process log is the only audit log, and its output is blocked: %w", err)
	}
	return failure
}
