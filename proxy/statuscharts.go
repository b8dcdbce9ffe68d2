package proxy

import (
	"fmt"
	"slices"
	"time"

	"github.com/starintel/fencerider/proxy/journal"
)

// The status page's charts use percentages for widths and pixels for heights, so that their text
// stays the same size on any screen.

const (
	// maxBarHeight is the height, in pixels, of the tallest bar in a chart row.
	maxBarHeight = 26
	// minBarHeight is the minimum height of a bar, in pixels, so that small counts stay visible.
	minBarHeight = 3
	// barWidthRatio is the fraction of each hour's width that its bar fills.
	barWidthRatio = 0.9
)

// bar is a rectangle in a chart. It represents one hour in an hourly chart, or one lease in a
// timeline.
type bar struct {
	Left  float64
	Width float64
	Title string

	// Count and Height are set for the bars of an hourly chart. In the chart of job kinds, Mean is
	// the mean duration of that hour's attempts.
	Count  int64
	Height int64
	Mean   time.Duration

	// WaitedFrom is the position where the bar's dashed line starts. That line shows how long a job
	// waited for the lease.
	WaitedFrom float64
	// Failure is the CSS class that sets the color of a lease's bar. It is empty if the lease has
	// no known failure.
	Failure string
}

// Middle returns the horizontal position of the bar's center.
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

// lane is one row of bars in a chart.
type lane struct {
	Name  string
	Total int64
	Bars  []bar
}

// chartOf builds the chart of a day's failed attempts, with one row for each outcome that
// occurred.
func chartOf(d journal.Day) []lane {
	var lanes []lane
	for _, outcome := range journal.Outcomes {
		if l := hourlyLane(string(outcome), d.Start, d.Counts[outcome]); l.Total > 0 {
			lanes = append(lanes, l)
		}
	}
	return lanes
}

// hourlyLane builds a chart row with one bar per hour. Each row has its own scale. On a shared
// scale, the many requeues of a deploy would hide a single dropped result (a permanently refused
// write) in another row.
func hourlyLane(name string, start time.Time, counts [journal.Hours]int64) lane {
	const step = 100.0 / journal.Hours
	highest := max(1, slices.Max(counts[:]))
	l := lane{Name: name}
	for hour, n := range counts {
		l.Total += n
		l.Bars = append(l.Bars, bar{
			Left:   float64(hour) * step,
			Width:  step * barWidthRatio,
			Count:  n,
			Height: max(minBarHeight, maxBarHeight*n/highest),
			Title:  start.Add(time.Duration(hour) * time.Hour).Format("15:04"),
		})
	}
	return l
}
