package why

import (
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// recentHours is the number of the day's last hours whose rejections count as recent.
	recentHours = 2
	// maxRejectedQueues bounds the queues of [Rejections].
	maxRejectedQueues = 10
)

// Rejections sums up the rejected jobs of the last day. The journal does not know what has become of
// their dead letters.
type Rejections struct {
	// Total counts those of the day, and Lately those from Since on.
	Total  int
	Recent int
	Since  time.Time
	// Queues has the queues of the latest rejections, the newest first.
	Queues []RejectingQueue
}

// RejectingQueue is a queue with the time of its latest rejection.
type RejectingQueue struct {
	Name   string
	Latest leaseclient.StoreTime
}

// Rejections counts the rejections, also of the jobs that have lost a result.
func (r Recent) Rejections() Rejections {
	const firstLateHour = journal.Hours - recentHours
	sum := Rejections{Since: r.Start.Add(firstLateHour * time.Hour)}
	for hour, n := range r.Counts[jobs.Rejected] {
		sum.Total += int(n)
		if hour >= firstLateHour {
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
