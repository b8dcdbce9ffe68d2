package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/joberror"
)

// Sink keeps events. One goroutine uses it.
type Sink interface {
	// Name is a word for logs and metrics.
	Name() string
	// Write stores events, each encoded as a JSON object without a line end. When it returns nil, they outlive this process. Without
	// events it only tests whether the sink works.
	Write(lines [][]byte) error
	// Close ends the sink.
	Close() error
}

// Bounds of a sink's queue.
const (
	maxBacklog = 4096
	maxBatch   = 128
)

// Options configure a [Log].
type Options struct {
	Logger *zap.Logger
	// LogQueue is nil if Logger writes each line before it returns.
	LogQueue LogQueue
	// Sinks get every event.
	Sinks []Sink
	// MaxLoggedPerMinute is how many events of one kind the process log shows a minute, of those
	// that it may count instead. Zero means 10.
	MaxLoggedPerMinute int
	// OnFailed, when set, is told of every event that a sink did not keep.
	OnFailed func(sink string, err error)
	// OnEvent, when set, is told of every event.
	OnEvent func(e Event)
	// Now is the time; time.Now.
	Now func() time.Time
}

// Log records events. It is safe for concurrent use; Close it when done.
type Log struct {
	opts    Options
	writers []*writer
	group   sync.WaitGroup

	mu      sync.Mutex
	window  time.Time
	counts  map[samplingKey]int
	refused refusals
}

// samplingKey tells kinds of events apart.
type samplingKey struct {
	t Type
	c leaseclient.Code
}

// writer feeds one sink.
type writer struct {
	sink Sink

	mu     sync.Mutex
	queue  chan entry
	closed bool
	err    error
}

// entry is one event for one sink, with the channel of a caller that waits for it. Without a line it asks whether the sink works.
type entry struct {
	line   []byte
	result chan error
}

// New returns a log, and starts a goroutine for each sink.
func New(o Options) *Log {
	if o.MaxLoggedPerMinute <= 0 {
		o.MaxLoggedPerMinute = 10
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	l := &Log{opts: o, counts: make(map[samplingKey]int)}
	for _, s := range o.Sinks {
		w := &writer{sink: s, queue: make(chan entry, maxBacklog)}
		l.writers = append(l.writers, w)
		l.group.Go(func() { l.writeLoop(w) })
	}
	return l
}

// Record stores an event. It does not wait. When a sink fails, or has too much to do, OnFailed and the log say so.
func (l *Log) Record(e Event) {
	line, err := l.prepare(e)
	if err != nil {
		return
	}
	for _, w := range l.writers {
		if err := w.enqueue(entry{line: line}); err != nil {
			l.reportFailure(w, err)
		}
	}
}

// RecordDurably stores an event in every sink and waits for that. An error says that at least one sink has not stored it in time.
// Without a sink it waits for the process log.
func (l *Log) RecordDurably(ctx context.Context, e Event) error {
	if l.onlyQueuedLog() {
		return l.logDurably(ctx, e)
	}
	line, err := l.prepare(e)
	if err != nil {
		return err
	}
	return l.await(ctx, line)
}

// Healthy returns an error while a sink is broken. Operations that must be audited durably are refused then.
func (l *Log) Healthy(ctx context.Context) error { return l.await(ctx, nil) }

// await gives a line to every sink and waits for all of them. Without a line it asks the sinks that were broken whether they work again.
func (l *Log) await(ctx context.Context, line []byte) error {
	var errs []error
	var waits []entry
	var asked []*writer
	for _, w := range l.writers {
		if line == nil && w.isHealthy() {
			continue
		}
		e := entry{line: line, result: make(chan error, 1)}
		if err := w.enqueue(e); err != nil {
			l.reportFailure(w, err)
			errs = append(errs, fmt.Errorf("audit sink %s: %w", w.sink.Name(), err))
			continue
		}
		waits, asked = append(waits, e), append(asked, w)
	}
	for i, e := range waits {
		var err error
		select {
		case err = <-e.result:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("audit sink %s: %w", asked[i].sink.Name(), err))
		}
	}
	return errors.Join(errs...)
}

// isHealthy reports whether the last write went well.
func (w *writer) isHealthy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err == nil && !w.closed
}

// enqueue queues an entry.
func (w *writer) enqueue(e entry) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return errors.New("closed")
	}
	select {
	case w.queue <- e:
		return nil
	default:
		return fmt.Errorf("%d events wait already", maxBacklog)
	}
}

// writeLoop writes queued events to a sink until the log is closed.
func (l *Log) writeLoop(w *writer) {
	for e := range w.queue {
		batch := []entry{e}
	more:
		for len(batch) < maxBatch {
			select {
			case e, ok := <-w.queue:
				if !ok {
					break more
				}
				batch = append(batch, e)
			default:
				break more
			}
		}
		var lines [][]byte
		for _, e := range batch {
			if e.line != nil {
				lines = append(lines, e.line)
			}
		}
		err := w.sink.Write(lines)
		w.mu.Lock()
		w.err = err
		w.mu.Unlock()
		for _, e := range batch {
			// The alert comes first. So when a caller hears that an event was lost, the operator has been told.
			if err != nil && e.line != nil {
				l.reportFailure(w, err)
			}
			if e.result != nil {
				e.result <- err
			}
		}
	}
}

// reportFailure tells that a sink did not keep an event.
func (l *Log) reportFailure(w *writer, err error) {
	l.opts.Logger.Error("an audit event was not kept", zap.String("sink", w.sink.Name()), zap.Error(err))
	if l.opts.OnFailed != nil {
		l.opts.OnFailed(w.sink.Name(), err)
	}
}

// prepare completes, checks and encodes an event. Every event passes through it.
func (l *Log) prepare(e Event) ([]byte, error) {
	e.complete(l.opts.Now())
	e.Reason = joberror.MaskReason(e.Reason)
	if err := e.validate(); err != nil {
		l.opts.Logger.DPanic("audit", zap.Error(err))
		return nil, err
	}
	// Only sinks need the line. The logger would parse it again, which costs more than to encode the event.
	var line []byte
	if len(l.writers) > 0 {
		var err error
		if line, err = json.Marshal(e); err != nil {
			return nil, fmt.Errorf("encode audit event: %w", err)
		}
	}
	if l.shouldLog(&e) {
		l.opts.Logger.Log(l.levelOf(&e), "audit", zap.Reflect("event", e))
	}
	if l.opts.OnEvent != nil {
		l.opts.OnEvent(e)
	}
	return line, nil
}

// shouldLog reports whether an event goes to the process log. Otherwise it is counted.
func (l *Log) shouldLog(e *Event) bool {
	k := samplingKey{e.EventType, e.Code}
	now := l.opts.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.window) >= time.Minute {
		l.logSuppressed()
		l.window = now
	}
	if !l.isAlwaysLogged(e) {
		l.counts[k]++
		if l.counts[k] > l.opts.MaxLoggedPerMinute {
			return false
		}
	}
	return l.opts.Logger.Core().Enabled(l.levelOf(e))
}

// logSuppressed logs how many events were counted instead of shown. The caller holds l.mu.
func (l *Log) logSuppressed() {
	for k, n := range l.counts {
		if more := n - l.opts.MaxLoggedPerMinute; more > 0 {
			l.opts.Logger.Info("repeated audit events were counted and left out of the log",
				zap.String("event_type", string(k.t)), zap.String("code", string(k.c)), zap.Int("count", more))
		}
	}
	clear(l.counts)
}

// Close writes the queued events, logs the counts, and closes the sinks.
func (l *Log) Close() error {
	for _, w := range l.writers {
		w.mu.Lock()
		if !w.closed {
			w.closed = true
			close(w.queue)
		}
		w.mu.Unlock()
	}
	l.group.Wait()
	l.mu.Lock()
	l.logSuppressed()
	l.mu.Unlock()
	var errs []error
	for _, w := range l.writers {
		errs = append(errs, w.sink.Close())
	}
	return errors.Join(errs...)
}
