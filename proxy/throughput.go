package proxy

import (
	"maps"
	"sync"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
)

const (
	// throughputSeconds is the length of the window in which finished jobs are counted.
	throughputSeconds = 60
	// maxCountedQueues limits how many queues' finished jobs are counted at the same time.
	maxCountedQueues = 256
	// successesToRecover is how many jobs in a row must succeed before a queue whose jobs have failed
	// counts as healthy again. Fewer are enough if fewer jobs have failed.
	successesToRecover = 10
	// quietSecondsToRecover is how long after the latest failure a single success is enough, so that
	// a queue with little traffic recovers too.
	quietSecondsToRecover = 15
)

// throughput counts the jobs of each queue that have finished in the last minute. The zero value is
// ready to use, and it is safe for concurrent use.
type throughput struct {
	mu     sync.Mutex
	queues map[jobs.QueueID]*queueThroughput
}

// queueThroughput holds one queue's counts for each second of the window.
type queueThroughput struct {
	seconds [throughputSeconds]secondCounts
	// latest is the Unix time of the latest record.
	latest int64
	// failedAt is the Unix time of the latest failure, and successes is the number of jobs that have
	// succeeded since.
	failedAt  int64
	successes int
}

// secondCounts counts the jobs that finished in the second with the given Unix time, and the jobs
// that failed in it.
type secondCounts struct {
	unix             int64
	finished, failed int
}

// add counts a record, unless its message is going to be delivered again.
func (t *throughput) add(r jobs.Record, now time.Time) {
	if r.Outcome == jobs.Requeued || r.Outcome == jobs.Repeated || r.Amends && r.Outcome != jobs.Acknowledged {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	q := t.queue(jobs.QueueID{VHost: r.VHost, Name: r.Queue}, now.Unix())
	if q == nil {
		return
	}
	q.latest = now.Unix()
	second := &q.seconds[q.latest%throughputSeconds]
	if second.unix != q.latest {
		*second = secondCounts{unix: q.latest}
	}
	if r.IsAttempt {
		second.finished++
	}
	switch {
	case r.DisplayOutcome() == jobs.Retried && r.Error == "": // A job that polls isn't failing.
	case r.DisplayOutcome() == jobs.Acknowledged:
		q.successes++
	case r.Cause != jobs.Cancelled: // Cancelling a job is a repair.
		second.failed++
		q.successes, q.failedAt = 0, q.latest
	}
}

// queue returns the counts of a queue, or nil if there is no room for them. t.mu must be held.
func (t *throughput) queue(id jobs.QueueID, now int64) *queueThroughput {
	if known, q := t.find(id); q != nil {
		if known != id && id.VHost != "" {
			delete(t.queues, known)
			t.queues[id] = q
		}
		return q
	}
	maps.DeleteFunc(t.queues, func(_ jobs.QueueID, q *queueThroughput) bool { return now-q.latest >= throughputSeconds })
	if len(t.queues) >= maxCountedQueues {
		return nil
	}
	if t.queues == nil {
		t.queues = map[jobs.QueueID]*queueThroughput{}
	}
	t.queues[id] = &queueThroughput{}
	return t.queues[id]
}

// find returns the counts of a queue and the ID under which they are stored, or nil. The records of
// jobs without a lease have no virtual host, so an empty one matches any. t.mu must be held.
func (t *throughput) find(id jobs.QueueID) (jobs.QueueID, *queueThroughput) {
	if q := t.queues[id]; q != nil {
		return id, q
	}
	for known, q := range t.queues {
		if known.Name == id.Name && (known.VHost == "" || id.VHost == "") {
			return known, q
		}
	}
	return id, nil
}

// sum returns how many of the queue's jobs have finished and failed in the minute before now.
func (q *queueThroughput) sum(now time.Time) (finished, failed int) {
	for _, second := range q.seconds {
		if age := now.Unix() - second.unix; age >= 0 && age < throughputSeconds {
			finished, failed = finished+second.finished, failed+second.failed
		}
	}
	return finished, failed
}

// lastMinute returns how many jobs of a queue have finished and failed in the minute before now.
func (t *throughput) lastMinute(id jobs.QueueID, now time.Time) (finished, failed int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, q := t.find(id); q != nil {
		return q.sum(now)
	}
	return 0, 0
}

// failingNow returns how many jobs have failed in the minute before now, in the queues that haven't
// recovered since.
func (t *throughput) failingNow(now time.Time) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, q := range t.queues {
		isQuiet := q.successes > 0 && now.Unix()-q.failedAt >= quietSecondsToRecover
		if _, failed := q.sum(now); !isQuiet && q.successes < min(failed, successesToRecover) {
			n += failed
		}
	}
	return n
}
