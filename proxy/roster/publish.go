package roster

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// checkInterval is how often a sidecar checks whether its report has changed.
	checkInterval = time.Second
	// refreshInterval is how often a report is rewritten even if it hasn't changed. activityTTL is
	// how long the store keeps the activity part of a report.
	refreshInterval = 10 * time.Second
	activityTTL     = 3 * refreshInterval
	// bytesPerCheck throttles large reports, because every write goes into Valkey's append-only
	// file. For every bytesPerCheck bytes in a report, the sidecar waits one more checkInterval
	// before the next update.
	bytesPerCheck = 16 << 10
	// itemsPerCheck limits the CPU time that checking for changes takes. For every itemsPerCheck jobs
	// and leases, the sidecar waits one more checkInterval before the next check.
	itemsPerCheck = 5000
	// maxItems is the maximum number of items in a report.
	maxItems = 500
	// putTimeout is the timeout for writing a report. lastPutTimeout replaces it for the final
	// report, at shutdown.
	putTimeout     = 5 * time.Second
	lastPutTimeout = time.Second
)

// MaxReportDelay is the longest that a running sidecar can take to publish a change in its report.
const MaxReportDelay = refreshInterval

// Writer is the part of the lease store that [Publish] uses. Publish stores reports through it.
// When a report reaches its size limit, Publish also reads which keys must not be left out.
type Writer interface {
	MemoReader
	PutReport(ctx context.Context, process, about, activity string, keep time.Duration) error
}

// Publish keeps a sidecar's report up to date until ctx is done, and then writes a final report
// that marks the sidecar as stopped. Sending on soon triggers an immediate check for changes. soon
// may be nil.
func Publish(ctx context.Context, store Writer, current func() (About, Activity), soon <-chan struct{}, log *zap.Logger) {
	// put ignores the cancellation of ctx, because an aborted write could still reach the store
	// after the final report and overwrite it.
	put := func(s Sidecar, limit time.Duration) (size int, isFull bool, err error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
		defer cancel()
		about, activity, omitted, err := s.encode()
		if err == nil {
			err = store.PutReport(ctx, reportName(s.Principal, s.Instance), string(about), string(activity), activityTTL)
		}
		if err != nil {
			log.Debug("cannot write the sidecar's status report to the lease store", zap.Error(err))
		}
		return len(activity), omitted > 0, err
	}
	var written Sidecar
	var due time.Time
	var isFull bool
	var requested []string
	for {
		s := Sidecar{Running: true}
		s.About, s.Activity = current()
		pause := checkInterval * time.Duration(1+len(s.Items)/itemsPerCheck)
		s.Items = mergeItems(s.Items)
		s.Requested = requested
		if !s.isEquivalent(written) || !time.Now().Before(due) {
			if size, omits, err := put(s, putTimeout); err == nil {
				isFull = omits
				written, due = s, time.Now().Add(refreshInterval)
				pause = max(pause, checkInterval*time.Duration(1+size/bytesPerCheck))
			}
		}
		pause = min(pause, refreshInterval)
		if isFull {
			requested = sleepUntilRequest(ctx, store, pause, soon, requested)
		} else {
			requested = nil
			sleep(ctx, pause, soon)
		}
		if ctx.Err() != nil {
			if written.Running {
				_, _, _ = put(Sidecar{About: s.About}, lastPutTimeout) // on failure, the activity expires by itself
			}
			return
		}
	}
}

// sleep waits for pause and returns true. It returns false early if it receives from soon or ctx is
// done.
func sleep(ctx context.Context, pause time.Duration, soon <-chan struct{}) bool {
	select {
	case <-time.After(pause):
		return true
	case <-soon:
	case <-ctx.Done():
	}
	return false
}

// sleepUntilRequest is like sleep, but polls for keys requested through [RequestKeys], and returns
// early if they differ from known. It returns the hashes of the currently requested keys.
func sleepUntilRequest(ctx context.Context, store MemoReader, pause time.Duration, soon <-chan struct{}, known []string) []string {
	for end := time.Now().Add(pause); time.Now().Before(end) && sleep(ctx, checkInterval, soon); {
		if requested, err := readRequests(ctx, store); err == nil && !slices.Equal(requested, known) {
			return requested
		}
	}
	return known
}

// isEquivalent reports whether two reports are similar enough that the stored report needn't be
// rewritten. It ignores times, and the exact count of writes without a lease ID, which can increase
// with every job.
func (s Sidecar) isEquivalent(o Sidecar) bool {
	return s.About == o.About && s.State == o.State && s.Leases == o.Leases && s.LostResults == o.LostResults &&
		slices.Equal(s.Conditions, o.Conditions) && slices.EqualFunc(s.Stalls, o.Stalls, Stall.isEquivalent) &&
		slices.Equal(s.Failing, o.Failing) && s.GivenUp == o.GivenUp && slices.EqualFunc(s.Queues, o.Queues, Queue.isEquivalent) &&
		s.OmittedQueues == o.OmittedQueues && s.Keyless.isEquivalent(o.Keyless) &&
		(s.UnnamedWrites > 0) == (o.UnnamedWrites > 0) && slices.Equal(s.Requested, o.Requested) &&
		slices.EqualFunc(s.Items, o.Items, Item.isEquivalent)
}

// encode returns the JSON for the two parts of a report. It includes as many items as fit within
// the size limits, and returns the number of items omitted.
func (s Sidecar) encode() (about, activity []byte, omitted int, err error) {
	if about, err = json.Marshal(s.About); err != nil || !s.Running {
		return about, nil, 0, err
	}
	candidates, requested := s.requestedFirst()
	all := len(s.Items)
	fits := func() bool { return len(about)+len(activity) <= leaseclient.MaxReportBytes }
	for n := min(max(all, len(s.Failing)), maxItems); ; n /= 2 {
		s.Items = copyOf(byAge(candidates[:min(all, n)]))
		s.Omitted = all - len(s.Items)
		if len(s.Items) < requested {
			s.Requested = nil
		}
		s.Failing = s.Failing[:min(len(s.Failing), n)]
		activity, err = json.Marshal(s.Activity)
		// Give up the lists of waiting jobs before any item.
		if !fits() && slices.ContainsFunc(s.Items, func(i Item) bool { return i.Oldest != nil }) {
			for i := range s.Items {
				s.Items[i].Oldest = nil
			}
			activity, err = json.Marshal(s.Activity)
		}
		if n == 0 || fits() {
			return about, activity, s.Omitted, err
		}
	}
}
