package journal

import (
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

const (
	// maxPending bounds the rows of one outcome that wait in a sidecar.
	maxPending = 500
	// maxBatch bounds the rows of one outcome in one call.
	maxBatch = 100
)

// rowID identifies a row.
type rowID struct {
	outcome jobs.Outcome
	name    string
}

// counterID identifies the count of one outcome in one hour.
type counterID struct {
	hour    journalstore.Hour
	outcome jobs.Outcome
}

// outcomeBatch are runs that have ended, and that the store does not have yet.
type outcomeBatch struct {
	rows map[rowID]Row
	// counts has all endings, with or without a row.
	counts map[counterID]int64
	// dropped counts the endings without a row.
	dropped int64
}

func newOutcomeBatch() outcomeBatch {
	return outcomeBatch{
		rows:   map[rowID]Row{},
		counts: map[counterID]int64{},
	}
}

// pending has the endings that wait for a batch. Jobs take its lock, so nothing slow happens under it.
type pending struct {
	mu sync.Mutex
	outcomeBatch
	// rowsOf counts the rows of each outcome.
	rowsOf map[jobs.Outcome]int
}

func newPending() *pending {
	return &pending{
		outcomeBatch: newOutcomeBatch(),
		rowsOf:       map[jobs.Outcome]int{},
	}
}

// add counts one ending, and reports whether there was room for its row.
func (p *pending) add(name string, row Row) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	hour := journalstore.HourOf(time.UnixMilli(int64(row.At)))
	p.counts[counterID{hour: hour, outcome: row.Outcome}] += row.Times

	id := rowID{outcome: row.Outcome, name: name}
	if earlier, known := p.rows[id]; known {
		p.rows[id] = mergeRows(earlier, row)
		return true
	}
	if p.rowsOf[row.Outcome] >= maxPending {
		p.dropped += row.Times
		return false
	}
	p.rows[id] = row
	p.rowsOf[row.Outcome]++
	return true
}

func (p *pending) isEmpty() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.rows) == 0
}

// mergeRows returns one row for the endings of two. It has the texts of the latest ending.
func mergeRows(earlier, later Row) Row {
	if earlier.At > later.At {
		return mergeRows(later, earlier)
	}
	tokens := slices.Concat(later.Tokens, earlier.Tokens)
	later.Tokens = tokens[:min(len(tokens), journalstore.MaxTokens)]
	later.Times += earlier.Times
	later.First = min(earlier.First, later.First)
	return later
}

// take removes and returns what goes into the next batch.
func (p *pending) take() outcomeBatch {
	p.mu.Lock()
	defer p.mu.Unlock()

	taken := outcomeBatch{
		rows:    map[rowID]Row{},
		counts:  p.counts,
		dropped: p.dropped,
	}
	p.counts = map[counterID]int64{}
	p.dropped = 0

	takenOf := map[jobs.Outcome]int{}
	for id, row := range p.rows {
		if takenOf[id.outcome] == maxBatch {
			continue
		}
		takenOf[id.outcome]++
		taken.rows[id] = row
		delete(p.rows, id)
		p.rowsOf[id.outcome]--
	}
	return taken
}
