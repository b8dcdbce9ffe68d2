package proxy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/why"
)

// maxDrawnKinds is the maximum number of rows in a [kindChart]. It is enough for all the job kinds
// that one sidecar tracks, plus otherKinds.
const maxDrawnKinds = maxTimedKinds + 1

// kindChart is the chart of processing times by job kind across all sidecars, with the slowest kind
// first.
type kindChart struct {
	Lanes []kindLane
	// Faster holds the job kinds that don't fit in the chart's maxDrawnKinds rows. They appear only
	// in the table below the chart.
	Faster []kindLane
	Note   string
}

// kindLane is the chart row of one job kind. It has one bar per hour, whose height shows the mean
// processing time.
type kindLane struct {
	lane
	Day journal.Times
}

// All returns the rows of all job kinds, including those that don't fit in the chart.
func (c kindChart) All() []kindLane { return slices.Concat(c.Lanes, c.Faster) }

func readKindChart(ctx context.Context, e *why.Explainer) kindChart {
	times, err := e.KindDurations(ctx)
	if err != nil {
		return kindChart{Note: "Processing times by job kind could not be read from the lease store."}
	}
	return kindChartOf(times)
}

func kindChartOf(times journal.KindDurations) kindChart {
	var lanes []kindLane
	for kind, hours := range times.Kinds {
		lanes = append(lanes, kindLaneOf(kind, times.Start, hours))
	}
	slices.SortFunc(lanes, func(a, b kindLane) int {
		return cmp.Or(cmp.Compare(b.Day.Mean(), a.Day.Mean()), cmp.Compare(a.Name, b.Name))
	})

	drawn := min(len(lanes), maxDrawnKinds)
	chart := kindChart{Lanes: lanes[:drawn], Faster: lanes[drawn:]}
	if times.Full {
		chart.Note = fmt.Sprintf("Some job kinds may be missing, because at most %d kinds are recorded per hour across all owners.",
			journalstore.MaxSums)
	}
	return chart
}

func kindLaneOf(kind string, start time.Time, hours [journal.Hours]journal.Times) kindLane {
	var means [journal.Hours]int64
	for i, hour := range hours {
		means[i] = hour.Mean().Microseconds()
	}
	l := kindLane{lane: hourlyLane(cmp.Or(kind, "(no kind)"), start, means)}
	for i, hour := range hours {
		l.Bars[i].Count = hour.Runs
		l.Bars[i].Mean = hour.Mean()
		l.Day = l.Day.Plus(hour)
	}
	l.Total = l.Day.Runs
	return l
}

// ShortMean formats the bar's mean duration in about four characters.
func (b bar) ShortMean() string {
	switch {
	case b.Mean < 100*time.Millisecond:
		return fmt.Sprintf("%dms", b.Mean.Milliseconds())
	case b.Mean < 10*time.Second:
		return fmt.Sprintf("%.1fs", b.Mean.Seconds())
	case b.Mean < 10*time.Minute:
		return fmt.Sprintf("%.0fs", b.Mean.Seconds())
	}
	return fmt.Sprintf("%.0fm", b.Mean.Minutes())
}

// preciseDuration formats a duration with about three significant digits, which is enough to notice
// when a job kind becomes slower.
func preciseDuration(d time.Duration) string {
	unit := time.Second
	switch {
	case d < time.Second:
		unit = time.Millisecond
	case d < 10*time.Second:
		unit = 10 * time.Millisecond
	case d < time.Minute:
		unit = 100 * time.Millisecond
	}
	return d.Round(unit).String()
}
