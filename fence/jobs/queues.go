package jobs

import (
	"slices"
	"time"
)

// maxQueues limits how many queues a table remembers.
const maxQueues = 32

// QueueID identifies a queue. Different virtual hosts can have queues with the same name.
type QueueID struct{ VHost, Name string }

// QueueLoad counts the jobs of one queue that RabbitMQ has delivered to a sidecar.
type QueueLoad struct {
	QueueID
	// Waiting counts the jobs that are waiting in the sidecar. AtWorker counts the jobs that the
	// worker has received but not yet acknowledged. Stale attempts aren't counted, because their
	// jobs are requeued.
	Waiting, AtWorker int
	// Oldest is the longest time that one of those jobs has been waiting or at the worker.
	Oldest time.Duration
}

// recordQueue remembers that a job arrived from the given queue, evicting the oldest queue if the
// list is full. t.mu must be held.
func (t *Table) recordQueue(queue QueueID) {
	if !slices.Contains(t.queues, queue) {
		t.queues = append(t.queues[max(0, len(t.queues)+1-maxQueues):], queue)
	}
}

// Queues returns the names of the queues from which the sidecar has received jobs that need leases.
func (t *Table) Queues() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, queue := range t.queues {
		if !slices.Contains(names, queue.Name) {
			names = append(names, queue.Name)
		}
	}
	return names
}

// QueueLoads returns the job counts for each queue that the table remembers or currently has jobs
// from. A job without a lease is counted only if its [UnleasedJob.VHost] is set.
func (t *Table) QueueLoads() (loads []QueueLoad) {
	t.mu.Lock()
	defer t.mu.Unlock()
	index := map[QueueID]int{}
	loadOf := func(queue QueueID) *QueueLoad {
		if _, known := index[queue]; !known {
			index[queue] = len(loads)
			loads = append(loads, QueueLoad{QueueID: queue})
		}
		return &loads[index[queue]]
	}
	for _, queue := range t.queues {
		loadOf(queue)
	}
	now := t.now()
	loadWith := func(queue QueueID, since time.Duration) *QueueLoad {
		load := loadOf(queue)
		load.Oldest = max(load.Oldest, now-since)
		return load
	}
	for _, j := range slices.Concat(t.byState[:atWorker]...) {
		loadWith(QueueID{j.VHost, j.Queue}, j.since).Waiting++
	}
	for _, j := range t.byState[atWorker] {
		loadWith(QueueID{j.VHost, j.Queue}, j.since).AtWorker++
	}
	for _, u := range t.unleased.atWorker {
		if u.VHost != "" {
			loadWith(QueueID{u.VHost, u.Queue}, u.began).AtWorker++
		}
	}
	return loads
}
