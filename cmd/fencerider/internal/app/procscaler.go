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
	// loadEvery is the pause between two readings of the CPU time.
	loadEvery = 100 * time.Millisecond
	// Above busyLoad, in cores, a sidecar takes all processors. It gives them back after scaleDownDelay below idleLoad.
	busyLoad       = 0.6
	idleLoad       = 0.4
	scaleDownDelay = 2 * time.Second
)

// procScaler runs the sidecar on one processor while that is enough. Each step of a job passes several goroutines. With an idle
// processor at hand, Go wakes a thread at each of these handovers, and that thread finds no work.
type procScaler struct {
	// cpuTime returns the CPU time that the process has used.
	cpuTime func() time.Duration
	// hasLargeWrite reports whether a large write is under way. Parsing one would delay all else by a time slice of 10 ms.
	hasLargeWrite func() bool
	// useOne limits the process to one processor, and useAll gives it those that Go would choose.
	useOne, useAll func()

	mu       sync.Mutex
	hasOne   bool
	lastBusy time.Time
}

// newProcScaler returns the processors of this process, and false if there is nothing to choose. getenv reads its environment.
func newProcScaler(getenv func(string) string, memory *budget.Budget) (*procScaler, bool) {
	p := &procScaler{
		cpuTime:       ownCPUTime,
		hasLargeWrite: func() bool { return memory.Status().Writes > budget.SmallWriteBytes },
		useOne:        func() { runtime.GOMAXPROCS(1) },
		useAll:        runtime.SetDefaultGOMAXPROCS,
	}
	return p, getenv("GOMAXPROCS") == "" && runtime.NumCPU() > 1
}

// startProcScaler lets the processors follow the load until ctx ends, unless GOMAXPROCS is set. The
// sidecar must not serve requests yet.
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

// followLoad chooses the number of processors until ctx ends.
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

// scaleUp takes all processors at once. Work that ends before the next reading of the load calls it
// first. It changes nothing unless [procScaler.followLoad] runs.
func (p *procScaler) scaleUp() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastBusy = time.Now()
	if p.hasOne {
		p.hasOne = false
		p.useAll()
	}
}

// markBusy begins the wait for a calm time again.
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
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for a wrong argument
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
