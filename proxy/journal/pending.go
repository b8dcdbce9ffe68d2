package journal

import (
	"slices"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

const (
	// maxPending limits how many rows per outcome a sidecar buffers.
	maxPending = 500
	// maxBatch limits how many rows per outcome are written in one store call.
	maxBatch = 100
)

// rowID identifies a journal row by its outcome and name.
type rowID struct {
	outcome jobs.Outcome
	name    string
}

// counterID identifies the counter for one outcome in one hour.
type counterID struct {
	hour    journalstore.Hour
	outcome jobs.Outcome
}

// outcomeBatch holds failed attempts that haven't been written to the store yet.
type outcomeBatch struct {
	rows map[rowID]Row
	// counts holds the number of attempts per hour and outcome, including attempts whose rows were
	// dropped.
	counts map[counterID]int64
	// dropped counts the attempts whose rows were dropped because the buffer was full.
	dropped int64
}

func newOutcomeBatch() outcomeBatch {
	return outcomeBatch{
		rows:   map[rowID]Row{},
		counts: map[counterID]int64{},
	}
}

// pending buffers failed attempts until they are written in a batch. Its mutex is taken on the job
// processing path, so nothing slow may be done while holding it.
type pending struct {
	mu sync.Mutex
	outcomeBatch
	// rowsOf counts the buffered rows for each outcome.
	rowsOf map[jobs.Outcome]int
}

func newPending() *pending {
	return &pending{
		outcomeBatch: newOutcomeBatch(),
		rowsOf:       map[jobs.Outcome]int{},
	}
}

// add counts an attempt and buffers its row, merging it into any buffered row with the same name
// and outcome. It returns false if the row was dropped because the buffer is full.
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

// mergeRows combines two rows of the same job. The result counts the attempts of both rows, and
// takes its details from the more recent one.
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

// take removes and returns the contents of the next batch: all counts, and up to maxBatch rows per
// outcome.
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
