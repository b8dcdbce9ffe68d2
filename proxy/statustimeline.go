package proxy

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/why"
)

// minLeaseWidth is the width of a lease that would be too short to see.
const minLeaseWidth = 0.6

// timeline is the picture of a lock's latest leases, with one lane for each sidecar.
type timeline struct {
	Key   string
	From  leaseclient.StoreTime
	To    leaseclient.StoreTime
	Lanes []lane
	// Leases has the same leases for the table, the newest first.
	Leases []why.EndedLease
}

// timelineOf draws a lock. The result has no lane if the lock has had no lease.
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

// leasesOf returns the present lease of a lock and its ended ones, the newest first.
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

// waitStart returns when the job of a lease has begun to wait, as far as that is known. A row has the wait of its latest run only.
func waitStart(lease why.EndedLease) leaseclient.StoreTime {
	if lease.Run == nil || lease.Run.Tokens[0] != lease.Token {
		return lease.AcquiredAt
	}
	return lease.AcquiredAt - leaseclient.StoreTime(lease.Run.WaitedMS)
}

// position returns the position of a time.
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
		// A sidecar that is killed leaves no row.
		b.Failure = string(lease.State)
		b.Title += ", " + b.Failure
	}
	return b
}

// add puts a bar into the lane of a sidecar.
func (t *timeline) add(sidecar string, b bar) {
	i := slices.IndexFunc(t.Lanes, func(l lane) bool { return l.Name == sidecar })
	if i < 0 {
		i = len(t.Lanes)
		t.Lanes = append(t.Lanes, lane{Name: sidecar})
	}
	t.Lanes[i].Bars = append(t.Lanes[i].Bars, b)
}

// failuresLast orders the bars so that no healthy lease covers a failure.
func failuresLast(a, b bar) int {
	switch {
	case a.Failure == "" && b.Failure != "":
		return -1
	case a.Failure != "" && b.Failure == "":
		return 1
	}
	return 0
}
