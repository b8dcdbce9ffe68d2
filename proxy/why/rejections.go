package why

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// recentHours is the number of hourly buckets, including the current one, whose rejections
	// count as recent.
	recentHours = 2
	// maxRejectedQueues is the maximum number of queues listed in [Rejections].
	maxRejectedQueues = 10
)

// Rejections summarizes the jobs that were rejected in the last 24 hours. It is based on the
// failure journal, which doesn't record whether their dead-lettered messages have been resent or
// removed since.
type Rejections struct {
	// Total is the number of rejections in the last 24 hours. Recent counts only the rejections at
	// or after Since.
	Total  int
	Recent int
	Since  time.Time
	// Queues lists the queues whose jobs were rejected, starting with the most recent rejection.
	Queues []RejectingQueue
}

// RejectingQueue is a queue whose jobs were rejected, with the time of the most recent rejection.
type RejectingQueue struct {
	Name   string
	Latest leaseclient.StoreTime
}

// Rejections summarizes the rejected jobs, including those that the failure journal lists as
// dropped results.
func (r Recent) Rejections() Rejections {
	const firstRecentHour = journal.Hours - recentHours
	sum := Rejections{Since: r.Start.Add(firstRecentHour * time.Hour)}
	for hour, n := range r.Counts[jobs.Rejected] {
		sum.Total += int(n)
		if hour >= firstRecentHour {
			sum.Recent += int(n)
		}
	}
	for _, row := range r.searched {
		switch {
		case row.Outcome == jobs.ResultLost && row.Cause == string(jobs.Rejected):
			sum.Total++
			if int64(row.At) >= sum.Since.UnixMilli() {
				sum.Recent++
			}
		case row.Outcome != jobs.Rejected:
			continue
		}
		isListed := slices.ContainsFunc(sum.Queues, func(q RejectingQueue) bool { return q.Name == row.Queue })
		if !isListed && len(sum.Queues) < maxRejectedQueues {
			sum.Queues = append(sum.Queues, RejectingQueue{Name: row.Queue, Latest: row.At})
		}
	}
	return sum
}
