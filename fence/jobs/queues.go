package jobs

import "slices"

// maxQueues bounds the queues that a table remembers.
const maxQueues = 32

// noteQueue records that a job has come from a queue. A full list loses its oldest queue. t.mu must
// be held.
func (t *Table) noteQueue(queue string) {
	if !slices.Contains(t.queues, queue) {
		t.queues = append(t.queues[max(0, len(t.queues)+1-maxQueues):], queue)
	}
}

// Queues returns the queues from which the sidecar has had jobs with leases.
func (t *Table) Queues() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.queues)
}
