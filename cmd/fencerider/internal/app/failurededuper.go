package app

import (
	"sync"
	"time"

	"go.uber.org/zap/zapcore"
)

const (
	// dedupeWindow is how long a failure must be absent before its next occurrence is logged as a
	// new failure.
	dedupeWindow = 5 * time.Minute
	// maxTrackedFailures limits how many distinct failures a failureDeduper remembers.
	maxTrackedFailures = 1000
)

// failureDeduper prevents a persistent failure from flooding the log, by demoting repeats to debug
// level. It is safe for concurrent use.
type failureDeduper struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// level returns the log level for a failure: warn if the failure is new, and debug if it has
// already occurred within dedupeWindow.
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
