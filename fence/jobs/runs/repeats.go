package runs

import (
	"cmp"
	"maps"
	"slices"
	"strconv"

	"github.com/starintel/fencerider/fence/celery"
	"github.com/starintel/fencerider/leaseclient"
)

// maxSent bounds the tasks that one history has.
const maxSent = 256

// history has the tasks that the runs of one Celery task have sent. The table's mutex guards it.
type history struct {
	// latest is the number of the latest run. repeated is set from the second run on.
	latest   uint64
	repeated bool
	// phase counts the starts and ends of runs. Messages do not show which of two runs has sent them, so only a message of an
	// earlier phase counts as that of another run.
	phase int
	// sent has the phase of each attempt that the broker has confirmed.
	sent map[fingerprint]int
}

// attemptOf returns the fingerprint of a Celery task's name, id and retry count, with an offset added to that count. It is
// zero for any other message.
func attemptOf(task celery.Task, offset int) fingerprint {
	if task.ID == "" {
		return 0
	}
	return fingerprintOf(task.Name, task.ID, strconv.Itoa(task.Retries+offset))
}

// joinHistory gives a starting run the history of its job. A first delivery is a new job, even with the id of an earlier
// one. t.mu must be held.
func (t *Table) joinHistory(r *Run) {
	if r.prints.attempt == 0 || !r.WithJob {
		return
	}
	h := t.histories[r.prints.attempt]
	if h == nil || !r.Redelivered {
		h = &history{}
	}
	h.repeated, h.latest = h.latest != 0, r.number
	h.phase++
	r.history, t.histories[r.prints.attempt] = h, h
}

// leaveHistory keeps the history of an ended run only if its job runs again. t.mu must be held.
func (t *Table) leaveHistory(r *Run) {
	if r.history == nil {
		return
	}
	r.history.phase++
	if r.ending == Counted {
		delete(t.histories, r.prints.attempt)
	}
	if len(t.histories) > maxEnded+len(t.running) {
		byAge := func(a, b fingerprint) int { return cmp.Compare(t.histories[a].latest, t.histories[b].latest) }
		delete(t.histories, slices.MinFunc(slices.Collect(maps.Keys(t.histories)), byAge))
	}
}

// SentTask is the child or the retry of a Celery task, on its way to the broker.
type SentTask struct {
	*Match
	// Duplicate is set if another run of the job has sent the same attempt, and the broker has confirmed that.
	Duplicate bool

	attempt fingerprint
	phase   int
}

// SentTask returns nil unless a message is a child or the retry of a known task. may says which leases the worker may use;
// nil allows all.
func (t *Table) SentTask(m Message, may func(leaseclient.Identity) bool) *SentTask {
	attempt := attemptOf(m.task(), 0)
	if attempt == 0 {
		return nil
	}
	of := cmp.Or(t.Parent(m, may), t.retried(m, may))
	t.mu.Lock()
	defer t.mu.Unlock()
	if of == nil || of.history == nil {
		return nil
	}
	h := of.history
	phase, sent := h.sent[attempt]
	// After the job's end, the sender is rather the child itself, which can replace itself under its own id.
	inHand := slices.ContainsFunc(t.index[of.prints.task], func(r *Run) bool { return t.running[r] && r.history == h })
	byOtherRun := sent && h.repeated && phase < h.phase
	return &SentTask{Match: of, Duplicate: byOtherRun && (inHand || of.ending != Counted), attempt: attempt, phase: h.phase}
}

// retried returns the latest run of the attempt before a message's own, or nil.
func (t *Table) retried(m Message, may func(leaseclient.Identity) bool) *Match {
	task := m.task()
	own, previous := taskFingerprint(task.ID), attemptOf(task, -1)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range slices.Backward(t.index[own]) {
		if r.prints.attempt == previous && !t.expired(r) && (may == nil || may(r.Ref.Identity)) {
			return &Match{Run: r}
		}
	}
	return nil
}

// NoteTaken records that the broker has confirmed a task, or has its duplicate. A further such task of the same run passes.
func (t *Table) NoteTaken(s *SentTask) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := s.history
	if h.sent == nil {
		h.sent = map[fingerprint]int{}
	}
	if len(h.sent) < maxSent {
		h.sent[s.attempt] = s.phase
	}
}
