package proxy

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/why"
)

// minLeaseWidth is the minimum width of a lease's bar, in percent, so that short leases stay
// visible.
const minLeaseWidth = 0.6

// timeline is the chart of a lock's most recent leases, with one row for each sidecar that held a
// lease.
type timeline struct {
	Key   string
	From  leaseclient.StoreTime
	To    leaseclient.StoreTime
	Lanes []lane
	// Leases lists the leases in the chart, newest first, for the table below it.
	Leases []why.EndedLease
}

// timelineOf builds the timeline of a lock. The result has no rows if the lock has had no leases.
func timelineOf(l why.Lock) timeline {
	t := timeline{
		Key:    l.Identity.TargetID,
		Leases: leasesOf(l),
	}
	for _, lease := range t.Leases {
		if from := waitStart(lease); t.From == 0 || from < t.From {
			t.From = from
		}
		t.To = max(t.To, lease.EndedAt)
	}
	for _, lease := range slices.Backward(t.Leases) {
		t.add(lease.Who.String(), t.barOf(lease))
	}
	for _, l := range t.Lanes {
		slices.SortStableFunc(l.Bars, failuresLast)
	}
	return t
}

// leasesOf returns a lock's current lease, if any, followed by its past leases, newest first.
func leasesOf(l why.Lock) []why.EndedLease {
	if l.Holder == nil {
		return l.Last
	}
	held := why.EndedLease{
		Lease:   l.Holder.Lease,
		State:   leaseclient.StateActive,
		EndedAt: l.Holder.AcquiredAt + leaseclient.StoreTime(l.Holder.HeldMS),
	}
	return append([]why.EndedLease{held}, l.Last...)
}

// waitStart returns when the lease's job started waiting for the lease, or the acquisition time if
// that is unknown. The failure journal records the wait only for a job's most recent attempt.
func waitStart(lease why.EndedLease) leaseclient.StoreTime {
	if lease.Run == nil || lease.Run.Tokens[0] != lease.Token {
		return lease.AcquiredAt
	}
	return lease.AcquiredAt - leaseclient.StoreTime(lease.Run.WaitedMS)
}

// position converts a time to a horizontal position in the timeline, in percent.
func (t *timeline) position(at leaseclient.StoreTime) float64 {
	share := float64(at-t.From) / float64(max(1, t.To-t.From))
	return share * (100 - minLeaseWidth)
}

func (t *timeline) barOf(lease why.EndedLease) bar {
	left := t.position(lease.AcquiredAt)
	b := bar{
		Left:       left,
		Width:      max(minLeaseWidth, t.position(lease.EndedAt)-left),
		WaitedFrom: t.position(waitStart(lease)),
		Title:      fmt.Sprintf("token %d, %s", lease.Token, display.Duration(lease.HeldMS)),
	}
	switch {
	case lease.Run != nil:
		b.Failure = string(lease.Run.Outcome)
		b.Title += ", " + why.OutcomeText(*lease.Run)
	case lease.State == leaseclient.StateExpired, lease.State == leaseclient.StateRevoked:
		// A sidecar that is killed writes nothing to the failure journal, so the lease's state is
		// the only sign of the failure.
		b.Failure = string(lease.State)
		b.Title += ", " + b.Failure
	}
	return b
}

// add appends a bar to the given sidecar's row, creating the row if necessary.
func (t *timeline) add(sidecar string, b bar) {
	i := slices.IndexFunc(t.Lanes, func(l lane) bool { return l.Name == sidecar })
	if i < 0 {
		i = len(t.Lanes)
		t.Lanes = append(t.Lanes, lane{Name: sidecar})
	}
	t.Lanes[i].Bars = append(t.Lanes[i].Bars, b)
}

// failuresLast is a comparison function that sorts the bars of failed leases last, so that they are
// drawn on top of healthy leases.
func failuresLast(a, b bar) int {
	switch {
	case a.Failure == "" && b.Failure != "":
		return -1
	case a.Failure != "" && b.Failure == "":
		return 1
	}
	return 0
}
