package jobs

import "github.com/starintel/fencerider/leaseclient"

// MaxEndedRuns bounds the runs that a late error can reach.
const MaxEndedRuns = maxEndedRuns

// Targets counts the targets that the table remembers.
func (t *Table) Targets() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.targets)
}

// Fresh counts the jobs that each periodic check reads, because they may still get their leases at once.
func (t *Table) Fresh() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.fresh)
}

// Unnoted counts the jobs that each report of a target reads, because they may still get a note.
func (t *Table) Unnoted(id leaseclient.Identity) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.targets[id].unnoted)
}
