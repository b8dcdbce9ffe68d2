package rabbit

import "github.com/starintel/fencerider/fence/jobs"

// waitStatus is a wait that the status of the worker's jobs shows. The zero value is hidden.
type waitStatus struct{ end func() }

// show adds the wait to the status, unless it is there already.
func (w *waitStatus) show(scheduler jobs.Scheduler, awaited string) {
	if w.end == nil {
		w.end = scheduler.RecordServerWait(awaited)
	}
}

func (w *waitStatus) hide() {
	if w.end != nil {
		w.end()
		w.end = nil
	}
}

func (w *waitStatus) isShown() bool { return w.end != nil }
