package compare

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

// progress counts the events of one job in the workers.
type progress struct {
	runs, running, mails, errors int
	// waiting is set when the first run has reached the moment of its fault.
	waiting bool
	// dropped is set if the latest run has failed, and its worker has acknowledged the job without a retry.
	dropped bool
	// redelivered is the flag of the first run's delivery.
	redelivered bool
	// stopWorker cancels the consumer of the first run. The consumer finishes its jobs, and a new one replaces it.
	stopWorker func()
}

// journal records the events of one side. It is safe for concurrent use.
type journal struct {
	mu     sync.Mutex
	lines  []string
	jobs   map[*job]progress
	starts []*job
	// succeeded is when the latest run has succeeded, just before its acknowledgement.
	succeeded time.Time
}

func newJournal() *journal { return &journal{jobs: map[*job]progress{}} }

// logf adds a line to the output of a failed test. The time is that of the sidecars' logs, too.
func (l *journal) logf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func (l *journal) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}

// of returns the progress of a job.
func (l *journal) of(j *job) progress { return l.update(j, func(*progress) {}) }

// update changes the progress of a job, and returns the new value.
func (l *journal) update(j *job, change func(*progress)) progress {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.jobs[j]
	change(&p)
	l.jobs[j] = p
	return p
}

// start records the beginning of a run, and returns its number, from 1 on.
func (l *journal) start(j *job) int {
	return l.update(j, func(p *progress) {
		p.runs++
		p.running++
		p.dropped = false
		l.starts = append(l.starts, j)
	}).runs
}

// recordSideEffect records an effect outside the fence.
func (l *journal) recordSideEffect(j *job) { l.update(j, func(p *progress) { p.mails++ }) }

// succeed records that a run is about to acknowledge its job.
func (l *journal) succeed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.succeeded = time.Now()
}

func (l *journal) lastSuccess() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.succeeded
}
