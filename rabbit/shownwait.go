package rabbit

import "github.com/starintel/fencerider/fence/jobs"

// shownWait is a wait that the status of the worker's jobs shows. The zero value is hidden.
type shownWait struct{ end func() }

// show adds the wait to the status, unless it is there already.
func (w *shownWait) show(scheduler jobs.Scheduler, awaited string) {
	if w.end == nil {
		w.end = scheduler.WaitsFor(awaited)
	}
}

func (w *shownWait) hide() {
	if w.end != nil {
		w.end()
		w.end = nil
	}
}

func (w *shownWait) isShown() bool { return w.end != nil }
