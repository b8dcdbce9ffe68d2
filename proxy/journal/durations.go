package journal

import (
	"context"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient/journalstore"
)

const (
	// durationsInterval is the minimum interval between writes of a sidecar's attempt durations.
	// The final write at shutdown ignores it.
	durationsInterval = time.Minute
	// maxPendingDurations limits how many duration totals (one per job kind and hour) a sidecar
	// buffers. The number of kinds is capped as in the metrics, so it takes a day-long store outage
	// to reach this limit.
	maxPendingDurations = 600
)

// Times holds the number and total duration of a set of acknowledged attempts.
type Times struct {
	Runs int64
	// Total is the sum of the attempts' durations, each measured from delivery to the worker until
	// the acknowledgement.
	Total time.Duration
}

// Plus returns the sum of t and other.
func (t Times) Plus(other Times) Times {
	return Times{
		Runs:  t.Runs + other.Runs,
		Total: t.Total + other.Total,
	}
}

// Mean returns the mean duration of an attempt, or zero if there were no attempts.
func (t Times) Mean() time.Duration { return t.Total / time.Duration(max(1, t.Runs)) }

// durationsID identifies the duration total for one job kind in one hour.
type durationsID struct {
	hour journalstore.Hour
	kind string
}

// pendingDurations buffers duration totals until they are written in a batch. The zero value is
// ready to use, and it is safe for concurrent use.
type pendingDurations struct {
	mu   sync.Mutex
	sums map[durationsID]Times
}

func (p *pendingDurations) add(id durationsID, d Times) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sums == nil {
		p.sums = map[durationsID]Times{}
	}
	if sum, known := p.sums[id]; known || len(p.sums) < maxPendingDurations {
		p.sums[id] = sum.Plus(d)
	}
}

// take removes and returns all buffered duration totals.
func (p *pendingDurations) take() map[durationsID]Times {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.sums
	p.sums = nil
	return taken
}

// KindDurations holds hourly attempt durations by job kind for the last 24 hours, across all
// sidecars.
type KindDurations struct {
	// Start is the start of the oldest hour. The last hour in Kinds is the current one.
	Start time.Time
	Kinds map[string][Hours]Times
	// Full is set if any hour has reached the limit of [journalstore.MaxSums] totals, in which case
	// some job kinds may be missing.
	Full bool
}

// LastDayDurations returns the hourly attempt durations by job kind for the last 24 hours, summed
// over the totals that the caller is allowed to see.
func LastDayDurations(ctx context.Context, s *journalstore.Store, visible Visibility) (KindDurations, error) {
	first := firstHour()
	times := KindDurations{
		Start: first.Start(),
		Kinds: map[string][Hours]Times{},
	}
	for i := range journalstore.Hour(Hours) {
		sums, err := s.Sums(ctx, first+i)
		if err != nil {
			return KindDurations{}, err
		}
		times.Full = times.Full || len(sums) >= journalstore.MaxSums
		for _, sum := range sums {
			row, ok := decode(sum.Kind)
			if !ok || !visible(row.Principal, row.Lock) {
				continue
			}
			hours := times.Kinds[row.Kind]
			hours[i] = hours[i].Plus(Times{Runs: sum.Attempts, Total: sum.Total})
			times.Kinds[row.Kind] = hours
		}
	}
	return times, nil
}
