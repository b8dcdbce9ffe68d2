package app

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// The adapters log each distinct message at most sampleFirst times per sampleWindow. Further
// occurrences are only counted.
const (
	sampleWindow = time.Minute
	sampleFirst  = 20
)

// logSampler rate-limits the adapters' log. It lets through the first few occurrences of each
// message per minute, and counts the rest. This is needed because a worker that keeps writing after
// losing its lease can be refused thousands of times a second.
type logSampler struct {
	log *zap.Logger
	// sampled is the rate-limited logger that the adapters write to.
	sampled *zap.Logger

	mu         sync.Mutex
	suppressed map[string]int
}

func newLogSampler(log *zap.Logger) *logSampler {
	f := &logSampler{log: log, suppressed: make(map[string]int)}
	f.sampled = log.WithOptions(zap.WrapCore(func(core zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(core, sampleWindow, sampleFirst, 0, zapcore.SamplerHook(func(e zapcore.Entry, d zapcore.SamplingDecision) {
			if d&zapcore.LogDropped != 0 {
				f.mu.Lock()
				f.suppressed[e.Message]++
				f.mu.Unlock()
			}
		}))
	}))
	return f
}

// run logs the number of suppressed lines once a minute, and one last time when ctx is done.
func (f *logSampler) run(ctx context.Context) {
	tick := time.NewTicker(sampleWindow)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			f.logCounts()
		case <-ctx.Done():
			f.logCounts()
			return
		}
	}
}

// logCounts logs how often each message was suppressed since the previous call, and resets the
// counts.
func (f *logSampler) logCounts() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for msg, n := range f.suppressed {
		f.log.Warn("repeats of a log message were suppressed in the last minute", zap.String("line", msg), zap.Int("count", n))
	}
	clear(f.suppressed)
}
