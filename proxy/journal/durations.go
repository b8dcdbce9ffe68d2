package journal

import (
	"context"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient/journalstore"
)

const (
	// durationsInterval is the shortest pause between two writes of a sidecar's times, apart from the one at its end.
	durationsInterval = time.Minute
	// maxPendingDurations bounds the sums that wait in a sidecar. The kinds of the metrics need a day's outage to reach it.
	maxPendingDurations = 600
)

// Times adds up acknowledged runs.
type Times struct {
	Runs int64
	// Total is their time in hand.
	Total time.Duration
}

// Plus returns the sum of two.
func (t Times) Plus(other Times) Times {
	return Times{
		Runs:  t.Runs + other.Runs,
		Total: t.Total + other.Total,
	}
}

// Mean returns the mean time of a run; zero without a run.
func (t Times) Mean() time.Duration { return t.Total / time.Duration(max(1, t.Runs)) }

// durationsID identifies the times of one kind in one hour.
type durationsID struct {
	hour journalstore.Hour
	kind string
}

// pendingDurations has the times that wait for a batch. The zero value is ready, and safe for concurrent use.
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

// take removes and returns all times.
func (p *pendingDurations) take() map[durationsID]Times {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.sums
	p.sums = nil
	return taken
}

// KindDurations has the times of each kind of job in the last hours, for the whole fleet.
type KindDurations struct {
	// Start is the beginning of the first hour. The last hour is the present one.
	Start time.Time
	Kinds map[string][Hours]Times
	// Full is set if an hour has [journalstore.MaxSums] sums, so that further kinds are missing.
	Full bool
}

// LastDayDurations adds up the times that an asker sees.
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
