package roster

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// checkInterval is the pause between two checks whether the report has changed.
	checkInterval = time.Second
	// refreshInterval is the pause after which an unchanged report is written again, and expiry is how long the store keeps its
	// activity.
	refreshInterval = 10 * time.Second
	activityTTL     = 3 * refreshInterval
	// bytesPerCheck slows large reports down, since each report goes into the store's append-only file.
	bytesPerCheck = 16 << 10
	// maxItems bounds the items of a report.
	maxItems = 500
	// putTimeout bounds the writing of a report, and lastPutTimeout that of the last one.
	putTimeout     = 5 * time.Second
	lastPutTimeout = time.Second
)

// MaxReportDelay is how long a running sidecar can take to report a change.
const MaxReportDelay = refreshInterval

// Writer keeps reports, and reads which keys a full report must include.
type Writer interface {
	MemoReader
	PutReport(ctx context.Context, process, about, activity string, keep time.Duration) error
}

// Publish keeps the report of a sidecar up to date until ctx ends, and then reports that the sidecar has ended.
// A value on soon, which may be nil, ends the pause before the next check.
func Publish(ctx context.Context, store Writer, current func() (About, Activity), soon <-chan struct{}, log *zap.Logger) {
	// The write is not cancelled with ctx, because a cancelled report could still arrive after the final one.
	put := func(s Sidecar, limit time.Duration) (size int, isFull bool, err error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
		defer cancel()
		about, activity, omitted, err := s.encode()
		if err == nil {
			err = store.PutReport(ctx, reportName(s.Principal, s.Instance), string(about), string(activity), activityTTL)
		}
		if err != nil {
			log.Debug("the sidecar's report was not written", zap.Error(err))
		}
		return len(activity), omitted > 0, err
	}
	var written Sidecar
	var due time.Time
	var isFull bool
	var requested []string
	for {
		s, pause := Sidecar{Running: true}, checkInterval
		s.About, s.Activity = current()
		s.Items = mergeItems(s.Items)
		s.Requested = requested
		if !s.isEquivalent(written) || !time.Now().Before(due) {
			if size, omits, err := put(s, putTimeout); err == nil {
				isFull = omits
				written, due = s, time.Now().Add(refreshInterval)
				pause = min(checkInterval*time.Duration(1+size/bytesPerCheck), refreshInterval)
			}
		}
		if isFull {
			requested = sleepUntilRequest(ctx, store, pause, soon, requested)
		} else {
			requested = nil
			sleep(ctx, pause, soon)
		}
		if ctx.Err() != nil {
			if written.Running {
				_, _, _ = put(Sidecar{About: s.About}, lastPutTimeout) // otherwise the activity expires
			}
			return
		}
	}
}

// sleep reports whether it has waited for the whole pause. A value on soon ends it early.
func sleep(ctx context.Context, pause time.Duration, soon <-chan struct{}) bool {
	select {
	case <-time.After(pause):
		return true
	case <-soon:
	case <-ctx.Done():
	}
	return false
}

// sleepUntilRequest is like sleep, but also ends when the requested keys differ from the known
// ones. It returns the hashes of the requested keys.
func sleepUntilRequest(ctx context.Context, store MemoReader, pause time.Duration, soon <-chan struct{}, known []string) []string {
	for end := time.Now().Add(pause); time.Now().Before(end) && sleep(ctx, checkInterval, soon); {
		if requested, err := readRequests(ctx, store); err == nil && !slices.Equal(requested, known) {
			return requested
		}
	}
	return known
}

// mergeItems returns the items oldest first, with one item for all jobs that differ only in their times, kinds and ids.
func mergeItems(items []Item) []Item {
	var out []Item
	indexes := map[Item]int{}
	for _, item := range oldestFirst(items) {
		alike := item.withoutTimes()
		alike.copyJobFrom(Item{})
		if i, found := indexes[alike]; found {
			out[i].Jobs += item.Jobs
			if out[i].Digest == "" && item.Digest != "" {
				out[i].copyJobFrom(item) // a job that has run before is the next one to run
			}
			continue
		}
		indexes[alike], out = len(out), append(out, item)
	}
	return out
}

func oldestFirst(items []Item) []Item {
	return slices.SortedStableFunc(slices.Values(items), func(a, b Item) int { return cmp.Compare(b.AgeMS, a.AgeMS) })
}

// copyJobFrom copies the fields that tell the jobs of one item apart.
func (i *Item) copyJobFrom(o Item) {
	i.Job = o.Job
	i.VHost = o.VHost
	i.Digest = o.Digest
	i.Repeats = o.Repeats
}

// isEquivalent reports whether two reports differ only in their times and in the count of unnamed writes, which each job may raise.
func (s Sidecar) isEquivalent(o Sidecar) bool {
	return s.About == o.About && s.State == o.State && s.Leases == o.Leases && s.LostResults == o.LostResults &&
		slices.Equal(s.Failing, o.Failing) && s.GivenUp == o.GivenUp && slices.Equal(s.Queues, o.Queues) &&
		s.OmittedQueues == o.OmittedQueues && s.Keyless.withoutTimes() == o.Keyless.withoutTimes() &&
		(s.UnnamedWrites > 0) == (o.UnnamedWrites > 0) && slices.Equal(s.Requested, o.Requested) &&
		slices.EqualFunc(s.Items, o.Items, func(a, b Item) bool { return a.withoutTimes() == b.withoutTimes() })
}

// encode returns the texts of a report, with as many items as fit, and the number of the others.
func (s Sidecar) encode() (about, activity []byte, omitted int, err error) {
	if about, err = json.Marshal(s.About); err != nil || !s.Running {
		return about, nil, 0, err
	}
	candidates, requested := s.requestedFirst()
	all := len(s.Items)
	for n := min(max(all, len(s.Failing)), maxItems); ; n /= 2 {
		s.Items = oldestFirst(candidates[:min(all, n)])
		s.Omitted = all - len(s.Items)
		if len(s.Items) < requested {
			s.Requested = nil
		}
		s.Failing = s.Failing[:min(len(s.Failing), n)]
		if activity, err = json.Marshal(s.Activity); n == 0 || len(about)+len(activity) <= leaseclient.MaxReportBytes {
			return about, activity, s.Omitted, err
		}
	}
}
