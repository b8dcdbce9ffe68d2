package app

import (
	"sync"
	"time"

	"go.uber.org/zap/zapcore"
)

const (
	// dedupeWindow is the time without a failure after which that failure is a new one.
	dedupeWindow = 5 * time.Minute
	// maxTrackedFailures bounds the failures that are remembered.
	maxTrackedFailures = 1000
)

// failureDeduper keeps a failure that lasts from filling the log. It is safe for concurrent use.
type failureDeduper struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// level returns the level of a warning for a new failure, and the debug level for its repetitions.
func (r *failureDeduper) level(failure string) zapcore.Level {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.last[failure]
	if r.last == nil || len(r.last) >= maxTrackedFailures {
		r.last = map[string]time.Time{}
	}
	r.last[failure] = time.Now()
	if time.Since(last) < dedupeWindow {
		return zapcore.DebugLevel
	}
	return zapcore.WarnLevel
}
