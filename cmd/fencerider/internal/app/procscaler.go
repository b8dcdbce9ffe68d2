package app

import (
	"context"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// loadEvery is the interval at which the process's CPU usage is sampled.
	loadEvery = 100 * time.Millisecond
	// The sidecar switches to all processors when its CPU usage, measured in cores, exceeds
	// busyLoad. It returns to one processor once usage has stayed below idleLoad for
	// scaleDownDelay.
	busyLoad       = 0.6
	idleLoad       = 0.4
	scaleDownDelay = 2 * time.Second
)

// procScaler lowers GOMAXPROCS to 1 while one processor is enough for the load. This saves CPU
// time: each step of a job passes through several goroutines, and whenever a processor is idle, the
// Go scheduler wakes a thread at each handoff, only for that thread to find no work.
type procScaler struct {
	// cpuTime returns the CPU time that the process has used.
	cpuTime func() time.Duration
	// hasLargeWrite reports whether a large write is in progress. On a single processor, parsing a
	// large write would delay all other work by a 10 ms scheduler time slice.
	hasLargeWrite func() bool
	// useOne sets GOMAXPROCS to 1. useAll restores Go's default value.
	useOne, useAll func()

	mu       sync.Mutex
	hasOne   bool
	lastBusy time.Time
}

// newProcScaler returns a procScaler for this process, and whether it should be used. It shouldn't
// if the machine has only one CPU, or if getenv shows that GOMAXPROCS is set.
func newProcScaler(getenv func(string) string, memory *budget.Budget) (*procScaler, bool) {
	p := &procScaler{
		cpuTime:       ownCPUTime,
		hasLargeWrite: func() bool { return memory.Status().Writes > budget.SmallWriteBytes },
		useOne:        func() { runtime.GOMAXPROCS(1) },
		useAll:        runtime.SetDefaultGOMAXPROCS,
	}
	return p, getenv("GOMAXPROCS") == "" && runtime.NumCPU() > 1
}

// startProcScaler starts adjusting the number of processors to the load, until ctx is done. It does
// nothing if the GOMAXPROCS environment variable is set. Call it before the sidecar starts serving
// requests.
func (s *sidecar) startProcScaler(ctx context.Context) {
	p, hasChoice := newProcScaler(os.Getenv, s.opts.Budget)
	if !hasChoice {
		return
	}
	if keys := s.opts.API.Keys; keys != nil {
		keys.BeforeHash = p.scaleUp
	}
	s.background(ctx, p.followLoad)
}

// followLoad samples CPU usage and switches between one processor and all processors, until ctx is
// done.
func (p *procScaler) followLoad(ctx context.Context) {
	p.scaleDownIfIdle(time.Now())
	defer p.scaleUp()
	lastUsed := p.cpuTime()
	lastRead := time.Now()
	for retry.Sleep(ctx, loadEvery) {
		used := p.cpuTime()
		now := time.Now()
		load := float64(used-lastUsed) / float64(now.Sub(lastRead))
		lastUsed = used
		lastRead = now
		switch {
		case load > busyLoad || p.hasLargeWrite():
			p.scaleUp()
		case load >= idleLoad:
			p.markBusy(now)
		default:
			p.scaleDownIfIdle(now)
		}
	}
}

// scaleUp switches to all processors immediately. Call it before a burst of CPU-heavy work that
// would be over before the next load sample. It has no effect unless [procScaler.followLoad] is
// running.
func (p *procScaler) scaleUp() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastBusy = time.Now()
	if p.hasOne {
		p.hasOne = false
		p.useAll()
	}
}

// markBusy records that the process was busy at time now, which restarts the delay before scaling
// down.
func (p *procScaler) markBusy(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastBusy = now
}

func (p *procScaler) scaleDownIfIdle(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.hasOne && now.Sub(p.lastBusy) >= scaleDownDelay {
		p.hasOne = true
		p.useOne()
	}
}

// ownCPUTime returns the CPU time that this process has used.
func ownCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // Fails only if an argument is invalid.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
