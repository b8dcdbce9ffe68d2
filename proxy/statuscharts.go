package proxy

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/why"
)

// The pictures of the status page have widths in per cent and heights in pixels, so their text keeps its size on any screen.

// tallestBar is the height of the highest count of an outcome, and lowestBar that of a count that would be too small to see.
const tallestBar, lowestBar = 26, 3

// bar is a box of a picture: an hour, or a lease.
type bar struct {
	// WaitedFrom is the beginning of the line that shows the wait before a lease.
	Left, Width, WaitedFrom float64
	Count, Height           int64
	// Outcome selects the colour; empty for a lease without a known failure.
	Outcome jobs.Outcome
	Title   string
}

// Middle returns the position of the bar's centre.
func (b bar) Middle() float64 { return b.Left + b.Width/2 }

// ShortCount formats the count with at most four characters.
func (b bar) ShortCount() string {
	switch {
	case b.Count >= 1_000_000:
		return fmt.Sprint(b.Count/1_000_000, "M")
	case b.Count >= 10_000:
		return fmt.Sprint(b.Count/1000, "k")
	}
	return fmt.Sprint(b.Count)
}

// lane is a row of a picture.
type lane struct {
	Name  string
	Total int64
	Bars  []bar
}

// chartOf draws a day, with a bar for each hour and outcome. Each outcome has its own scale, so that a deploy's requeues do not hide
// one lost result.
func chartOf(d journal.Day) (lanes []lane) {
	const step = 100.0 / journal.Hours
	for _, outcome := range journal.Outcomes {
		l, counts := lane{Name: string(outcome)}, d.Counts[outcome]
		for hour, n := range counts {
			height := max(lowestBar, tallestBar*n/max(1, slices.Max(counts[:])))
			start := d.Start.Add(time.Duration(hour) * time.Hour).Format("15:04")
			l.Total, l.Bars = l.Total+n, append(l.Bars, bar{Left: float64(hour) * step, Width: step * 0.9, Count: n, Height: height, Title: start})
		}
		lanes = append(lanes, l)
	}
	return lanes
}

// timeLine is the picture of a lock's latest leases, with one lane for each sidecar.
type timeLine struct {
	Key      string
	From, To leaseclient.StoreTime
	Lanes    []lane
	// Leases has the same leases for the table, the newest first.
	Leases []why.Ended
}

// timeLineOf draws a lock. The result has no lane if the lock has had no lease.
func timeLineOf(l why.Lock) timeLine {
	t := timeLine{Key: l.Identity.TargetID, Leases: l.Last}
	if h := l.Holder; h != nil {
		held := why.Ended{Lease: h.Lease, State: leaseclient.StateActive, EndedAt: h.AcquiredAt + leaseclient.StoreTime(h.HeldMS)}
		t.Leases = append([]why.Ended{held}, l.Last...)
	}
	// A row has the wait of its latest run only.
	waitedFrom := func(e why.Ended) leaseclient.StoreTime {
		if e.Run == nil || e.Run.Tokens[0] != e.Token {
			return e.AcquiredAt
		}
		return e.AcquiredAt - leaseclient.StoreTime(e.Run.WaitedMS)
	}
	for _, e := range t.Leases {
		t.From, t.To = min(cmp.Or(t.From, e.AcquiredAt), waitedFrom(e)), max(t.To, e.EndedAt)
	}
	const narrowest = 0.6
	place := func(at leaseclient.StoreTime) float64 {
		return (100 - narrowest) * float64(at-t.From) / float64(max(1, t.To-t.From))
	}
	for _, e := range slices.Backward(t.Leases) {
		b := bar{Left: place(e.AcquiredAt), WaitedFrom: place(waitedFrom(e)), Title: fmt.Sprint("token ", e.Token, ", ", why.Span(e.HeldMS))}
		b.Width = max(narrowest, place(e.EndedAt)-b.Left)
		if e.Run != nil {
			b.Outcome, b.Title = e.Run.Outcome, b.Title+", "+why.Ending(*e.Run)
		}
		i := slices.IndexFunc(t.Lanes, func(l lane) bool { return l.Name == e.Who.String() })
		if i < 0 {
			i, t.Lanes = len(t.Lanes), append(t.Lanes, lane{Name: e.Who.String()})
		}
		t.Lanes[i].Bars = append(t.Lanes[i].Bars, b)
	}
	for _, l := range t.Lanes { // a failure is drawn last, so that no healthy lease covers it
		slices.SortStableFunc(l.Bars, func(a, b bar) int { return min(len(a.Outcome), 1) - min(len(b.Outcome), 1) })
	}
	return t
}
