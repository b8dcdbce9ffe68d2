package journal

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// maxPending bounds the rows of one outcome that wait in a sidecar, and maxBatch those in one call.
	maxPending, maxBatch = 500, 100
	// writeEvery is the pause between two writes. After a failure it doubles, up to maxPause.
	writeEvery, maxPause = time.Second, 30 * time.Second
	// lastWrite bounds the write at the end.
	lastWrite = time.Second
)

// Writer collects records, and writes them in batches. Its exported fields must be set. It is safe for concurrent use.
type Writer struct {
	Store   journalstore.Store
	Sidecar Sidecar
	// Scope returns the sidecar's components of an identity, without a target. Counters, and rows without a lock, get them.
	Scope func() leaseclient.Identity
	// OnDropped counts the endings that get no row. It must not block.
	OnDropped func(n int)
	Logger    *zap.Logger

	// Only Run uses these. batch has the script's arguments until they are written, and number counts the batches.
	id     string
	batch  []string
	number int

	mu sync.Mutex
	// pending has the rows by outcome and name, and counts has the endings by "HOUR OUTCOME".
	pending map[jobs.Outcome]map[string]Row
	counts  map[string]int
	dropped int
}

// Add keeps a record for the next batch, if the journal is for it. Add never waits for the store.
func (w *Writer) Add(r jobs.Record) {
	// Jobs that need no lease may be rejected on purpose, and would displace the rows of real faults.
	if r.Outcome == jobs.Acknowledged || r.Exempt && r.Outcome != jobs.ResultLost {
		return
	}
	now := leaseclient.StoreTime(time.Now().UnixMilli())
	row := Row{
		At: now, Cause: r.Cause, Lock: cmp.Or(r.Lock, w.Scope()), Label: r.Label, Suspects: r.Suspects, WriteLock: r.WriteLock,
		Refusal: r.Refusal, WaitedMS: r.Waited.Milliseconds(), InHandMS: r.InHand.Milliseconds(), Sidecar: w.Sidecar,
	}
	job := fmt.Sprintf("%q", []string{row.Principal, row.Lock.Canonical(), r.WriteLock.Canonical(), r.Queue, r.Kind, r.MessageID, r.Digest, r.Cause})
	name := hash(r.Lock.TargetID, keyHashBytes) + hash(r.WriteLock.TargetID, keyHashBytes) + hash(job, nameHashBytes)

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending == nil {
		w.pending, w.counts = map[jobs.Outcome]map[string]Row{}, map[string]int{}
	}
	if w.pending[r.Outcome] == nil {
		w.pending[r.Outcome] = map[string]Row{}
	}
	w.counts[fmt.Sprintf("%d %s", int64(now)/time.Hour.Milliseconds(), r.Outcome)]++
	earlier, known := w.pending[r.Outcome][name]
	if !known && len(w.pending[r.Outcome]) >= maxPending {
		w.dropped++
		w.OnDropped(1)
		return
	}
	row.Times, row.First = earlier.Times+1, cmp.Or(earlier.First, now)
	if r.Token != 0 {
		row.Tokens = slices.Insert(earlier.Tokens[:min(len(earlier.Tokens), maxTokens-1)], 0, r.Token)
	}
	w.pending[r.Outcome][name] = row
}

// take removes what goes into the next batch. The rows are by list and name.
func (w *Writer) take() (rows map[[2]string]Row, counts string, dropped int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	rows, dropped = map[[2]string]Row{}, w.dropped
	for outcome, pending := range w.pending {
		for _, name := range slices.Collect(maps.Keys(pending))[:min(len(pending), maxBatch)] {
			rows[[2]string{string(outcome), name}] = pending[name]
			delete(pending, name)
		}
	}
	for counter, n := range w.counts {
		counts += fmt.Sprintf("%s %d ", counter, n)
	}
	w.counts, w.dropped = map[string]int{}, 0
	return rows, counts, dropped
}

// nextBatch returns the script's arguments; nil if nothing waits. It encodes the rows without the lock, which jobs need.
func (w *Writer) nextBatch() (args []string) {
	rows, counts, dropped := w.take()
	if len(rows) == 0 { // an ending that is counted has a row here, or was dropped behind one
		return nil
	}
	for place, r := range rows {
		tokens := ""
		for _, token := range r.Tokens {
			tokens += fmt.Sprint(token, ",")
		}
		if text, fits := r.encode(); fits {
			args = append(args, place[0], place[1], decimal(r.Times), decimal(r.First), decimal(r.At), tokens, text)
		} else {
			dropped += int(r.Times)
			w.OnDropped(int(r.Times))
		}
	}
	owner, _ := Row{Lock: w.Scope(), Sidecar: Sidecar{Principal: w.Sidecar.Principal}}.encode() // nobody reads one that does not fit
	w.id, w.number = cmp.Or(w.id, leaseclient.NewID("writer")), w.number+1
	head := []string{w.id, decimal(w.number), decimal(MaxRows), decimal(Keep.Milliseconds()), owner, hash(owner, nameHashBytes), decimal(dropped), counts}
	return append(head, args...)
}

// flush writes what waits, in a bounded number of calls. A batch that has failed is sent again.
func (w *Writer) flush(ctx context.Context) error {
	for range 1 + maxPending/maxBatch {
		if w.batch == nil {
			w.batch = w.nextBatch()
		}
		if w.batch == nil {
			return nil
		}
		refused, err := w.Store.Write(ctx, w.batch)
		if err != nil {
			return err
		}
		w.batch = nil
		w.OnDropped(refused)
	}
	return nil
}

// Run writes until ctx ends, and then once more.
func (w *Writer) Run(ctx context.Context) {
	pause := writeEvery
	for retry.Sleep(ctx, pause) {
		pause = min(2*pause, maxPause)
		if err := w.flush(ctx); err != nil {
			w.Logger.Debug("the journal of failed runs was not written", zap.Error(err))
		} else {
			pause = writeEvery
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWrite)
	defer cancel()
	if err := w.flush(ctx); err != nil {
		w.Logger.Warn("the lease store has not taken the last failed runs, so the journal lacks them", zap.Error(err))
	}
}
