package audit

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// LogQueue has the lines of the process log that its reader has not taken yet.
type LogQueue interface {
	// Urgently calls log, and waits until its lines have been written.
	Urgently(ctx context.Context, log func()) error
	// Dropped counts the lines that have found the queue full.
	Dropped() uint64
}

// levelOf returns the level of an event's line. A log without the level info still has each attempt to take a lease away.
func (l *Log) levelOf(e *Event) zapcore.Level {
	if e.EventType.Privileged() && !l.opts.Logger.Core().Enabled(zap.InfoLevel) {
		return zap.WarnLevel
	}
	return zap.InfoLevel
}

// onlyQueuedLog reports whether the process log is the only record, and is written in the background. Without the level info,
// the log is no whole audit, and nothing waits for it.
func (l *Log) onlyQueuedLog() bool {
	return len(l.writers) == 0 && l.opts.LogQueue != nil && l.opts.Logger.Core().Enabled(zap.InfoLevel)
}

// logDurably returns nil when the line of an event has left this process.
func (l *Log) logDurably(ctx context.Context, e Event) error {
	queue := l.opts.LogQueue
	var failure error
	err := queue.Urgently(ctx, func() {
		dropped := queue.Dropped()
		if _, failure = l.prepare(e); failure == nil && queue.Dropped() != dropped {
			failure = errors.New("the log is the only audit, and its queue is full")
		}
	})
	if err != nil {
		return fmt.Errorf("the log is the only audit, and is not read: %w", err)
	}
	return failure
}
