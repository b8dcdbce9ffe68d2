package jobs

import "github.com/starintel/fencerider/leaseclient"

// MaxEndedAttempts bounds the runs that a late error can reach.
const MaxEndedAttempts = maxEndedAttempts

// KeyCount counts the targets that the table remembers.
func (t *Table) KeyCount() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.keys)
}

// FreshCount counts the jobs that each periodic check reads, because they may still get their leases at once.
func (t *Table) FreshCount() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.fresh)
}

// MarkerPendingCount counts the jobs that each report of a target reads, because they may still get a note.
func (t *Table) MarkerPendingCount(id leaseclient.Identity) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.keys[id].markerPending)
}
