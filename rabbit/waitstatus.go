package rabbit

import "github.com/starintel/fencerider/fence/jobs"

// waitStatus is an entry in the job status that tells operators what the worker's jobs are waiting
// for. The zero value is hidden.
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
