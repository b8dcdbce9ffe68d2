package journal

import (
	"context"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient/journalstore"
)

const (
	// timesEvery is the shortest pause between two writes of a sidecar's times, apart from the one at its end.
	timesEvery = time.Minute
	// maxPendingTimes bounds the sums that wait in a sidecar. The kinds of the metrics need a day's outage to reach it.
	maxPendingTimes = 600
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

// timesID identifies the times of one kind in one hour.
type timesID struct {
	hour journalstore.Hour
	kind string
}

// pendingTimes has the times that wait for a batch. The zero value is ready, and safe for concurrent use.
type pendingTimes struct {
	mu   sync.Mutex
	sums map[timesID]Times
}

func (p *pendingTimes) add(id timesID, run Times) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sums == nil {
		p.sums = map[timesID]Times{}
	}
	if sum, known := p.sums[id]; known || len(p.sums) < maxPendingTimes {
		p.sums[id] = sum.Plus(run)
	}
}

// take removes and returns all times.
func (p *pendingTimes) take() map[timesID]Times {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.sums
	p.sums = nil
	return taken
}

// KindTimes has the times of each kind of job in the last hours, for the whole fleet.
type KindTimes struct {
	// Start is the beginning of the first hour. The last hour is the present one.
	Start time.Time
	Kinds map[string][Hours]Times
	// Full is set if an hour has [journalstore.MaxSums] sums, so that further kinds are missing.
	Full bool
}

// LastTimes adds up the times that an asker sees.
func LastTimes(ctx context.Context, s *journalstore.Store, sees Sees) (KindTimes, error) {
	first := firstHour()
	times := KindTimes{
		Start: first.Start(),
		Kinds: map[string][Hours]Times{},
	}
	for i := range journalstore.Hour(Hours) {
		sums, err := s.Sums(ctx, first+i)
		if err != nil {
			return KindTimes{}, err
		}
		times.Full = times.Full || len(sums) >= journalstore.MaxSums
		for _, sum := range sums {
			row, ok := decode(sum.Kind)
			if !ok || !sees(row.Principal, row.Lock) {
				continue
			}
			hours := times.Kinds[row.Kind]
			hours[i] = hours[i].Plus(Times{Runs: sum.Runs, Total: sum.Total})
			times.Kinds[row.Kind] = hours
		}
	}
	return times, nil
}
