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

// Sink is durable storage for audit events. Only one goroutine writes to a sink.
type Sink interface {
	// Name returns a short name for the sink, for use in logs and metrics.
	Name() string
	// Write stores a batch of events, each encoded as a JSON object without a trailing newline. It
	// returns nil only once the events would survive a crash of this process. An empty batch is a
	// health check.
	Write(lines [][]byte) error
	// Close releases the sink's resources.
	Close() error
}

// The maximum number of events in a sink's queue, and in one write to the sink.
const (
	maxBacklog = 4096
	maxBatch   = 128
)

// Options configures a [Log].
type Options struct {
	Logger *zap.Logger
	// LogQueue is Logger's output queue, or nil if Logger writes synchronously.
	LogQueue LogQueue
	// Sinks are the destinations that receive every event, without sampling.
	Sinks []Sink
	// MaxLoggedPerMinute limits how many events with the same type and code are written to the
	// process log per minute. It applies only to events that can be sampled, and defaults to 10.
	MaxLoggedPerMinute int
	// OnFailed, if set, is called for each event that a sink failed to store.
	OnFailed func(sink string, err error)
	// OnEvent, if set, is called for every recorded event.
	OnEvent func(e Event)
	// Now returns the current time. It defaults to [time.Now].
	Now func() time.Time
}

// Log writes audit events to the process log and the configured sinks. It is safe for concurrent
// use, and must be closed with [Log.Close].
type Log struct {
	opts    Options
	writers []*writer
	group   sync.WaitGroup

	mu      sync.Mutex
	window  time.Time
	counts  map[samplingKey]int
	refused refusals
}

// samplingKey groups events by type and code, so that each group is sampled separately in the
// process log.
type samplingKey struct {
	t Type
	c leaseclient.Code
}

// writer holds the queue of pending events for one sink, and the result of the sink's last write.
type writer struct {
	sink Sink

	mu     sync.Mutex
	queue  chan entry
	closed bool
	err    error
}

// entry is an item in a sink's queue. line is the encoded event, or nil for a health check. result,
// if not nil, receives the outcome of the write.
type entry struct {
	line   []byte
	result chan error
}

// New returns a [Log] and starts a goroutine to write to each sink.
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

// Record queues an event for every sink, and returns without waiting for it to be stored. If a sink
// fails or its queue is full, the failure is logged and reported to [Options.OnFailed].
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

// RecordDurably writes an event to every sink and waits until all of them have stored it. It
// returns an error if a sink fails or ctx is done first. If there are no sinks, it waits until the
// event has been written to the process log.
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

// Healthy returns an error if any sink is failing. Callers use it to refuse operations that must be
// audited durably.
func (l *Log) Healthy(ctx context.Context) error { return l.await(ctx, nil) }

// await sends an encoded event to every sink and waits for the results. If line is nil, it instead
// runs a health check on each sink whose last write failed.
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

// isHealthy reports whether the writer is still open and its last write succeeded.
func (w *writer) isHealthy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err == nil && !w.closed
}

// enqueue adds an entry to the sink's queue without blocking. It fails if the queue is full or
// closed.
func (w *writer) enqueue(e entry) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return errors.New("the audit log is closed")
	}
	select {
	case w.queue <- e:
		return nil
	default:
		return fmt.Errorf("the queue is full, with %d audit events waiting to be written", maxBacklog)
	}
}

// writeLoop writes queued events to a sink in batches, until the log is closed.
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
			// Raise the alert before returning the result, so that it has always been raised by the
			// time a caller sees the error.
			if err != nil && e.line != nil {
				l.reportFailure(w, err)
			}
			if e.result != nil {
				e.result <- err
			}
		}
	}
}

// reportFailure logs that a sink failed to store an event, and calls OnFailed.
func (l *Log) reportFailure(w *writer, err error) {
	l.opts.Logger.Error("failed to store an audit event", zap.String("sink", w.sink.Name()), zap.Error(err))
	if l.opts.OnFailed != nil {
		l.opts.OnFailed(w.sink.Name(), err)
	}
}

// prepare fills in and validates an event, writes it to the process log unless it is sampled out,
// and calls OnEvent. It returns the event encoded as JSON for the sinks. Every recorded event goes
// through prepare.
func (l *Log) prepare(e Event) ([]byte, error) {
	e.complete(l.opts.Now())
	e.Reason = joberror.MaskReason(e.Reason)
	if err := e.validate(); err != nil {
		l.opts.Logger.DPanic("audit", zap.Error(err))
		return nil, err
	}
	// Encode the event only if there are sinks. The logger is given the struct instead, because it
	// would parse encoded JSON again, which is slower than encoding the event.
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

// shouldLog reports whether an event should be written to the process log. Events over the sampling
// limit are counted instead.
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

// logSuppressed logs how many events sampling has left out of the process log, and resets the
// counts. l.mu must be held.
func (l *Log) logSuppressed() {
	for k, n := range l.counts {
		if more := n - l.opts.MaxLoggedPerMinute; more > 0 {
			l.opts.Logger.Info("suppressed repeated audit events in the process log",
				zap.String("event_type", string(k.t)), zap.String("code", string(k.c)), zap.Int("count", more))
		}
	}
	clear(l.counts)
}

// Close flushes the queued events, logs how many events sampling has left out, and closes the
// sinks.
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
