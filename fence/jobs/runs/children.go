package runs

import (
	"bytes"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// taskIn returns the fingerprint of the task id in a header of Celery's protocol 2, or zero if the message has none.
func taskIn(m Message, header string) fingerprint {
	if m.Header == nil || m.Header("task").Text == "" {
		return 0
	}
	if id := m.Header(header).Text; id != "" {
		return fingerprintOf("task", id, "")
	}
	return 0
}

// mayEndChord reports whether a task may send the callback of a chord. Celery's result backend counts the finished parts,
// so a second run would not send that callback again.
func mayEndChord(m Message) bool {
	return m.Header("group").Text != "" && !bytes.Contains(m.Body, []byte(`"chord": null`))
}

// Parent returns the run that has sent a message as its child task, or nil if there is none. All runs of a task have the same
// id, so a valid run in hand comes first, and then the latest run. may says which leases the worker may use; nil allows all.
func (t *Table) Parent(m Message, may func(leaseclient.Identity) bool) *Match {
	parent := taskIn(m, "parent_id")
	if parent == 0 {
		return nil
	}
	own, retries := taskIn(m, "id"), m.Header("retries").Text
	t.mu.Lock()
	defer t.mu.Unlock()
	// A task that retries or replaces itself names its own parent, which has not sent that message.
	isRetry := retries != "" && retries != "0"
	if isRetry || slices.ContainsFunc(t.index[own], func(r *Run) bool { return t.running[r] }) {
		return nil
	}
	var latest *Match
	for _, r := range t.index[parent] {
		switch {
		case t.expired(r), r.prints.inChord, may != nil && !may(r.Ref.Identity):
		case t.running[r] && !r.needsRerun():
			return &Match{Run: r, Child: true}
		case !r.superseded:
			latest = &Match{Run: r, Child: true}
		}
	}
	return latest
}
