package proxy

import (
	"fmt"
	"slices"
	"time"

	"github.com/starintel/fencerider/proxy/journal"
)

// The pictures of the status page have widths in per cent and heights in pixels, so their text keeps its size on any screen.

const (
	// maxBarHeight is the height of the highest count of a lane.
	maxBarHeight = 26
	// minBarHeight is the height of a count that would be too small to see.
	minBarHeight = 3
	// barWidthRatio is the part of an hour's width that its bar fills.
	barWidthRatio = 0.9
)

// bar is a box of a picture: an hour, or a lease.
type bar struct {
	Left  float64
	Width float64
	Title string

	// Count and Height are those of an hour. Mean is the time of its runs, in a chart of kinds.
	Count  int64
	Height int64
	Mean   time.Duration

	// WaitedFrom is the beginning of the line that shows the wait before a lease.
	WaitedFrom float64
	// Failure selects the colour of a lease; empty if no failure is known.
	Failure string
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

// chartOf draws a day, with a lane for each outcome.
func chartOf(d journal.Day) []lane {
	var lanes []lane
	for _, outcome := range journal.Outcomes {
		lanes = append(lanes, hourlyLane(string(outcome), d.Start, d.Counts[outcome]))
	}
	return lanes
}

// hourlyLane draws a bar for each hour. Each lane has its own scale, so that a deploy's requeues do not hide one lost result.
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
