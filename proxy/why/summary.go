package why

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

// maxSummaryLines bounds the lines of a summary.
const maxSummaryLines = 20

// groupID is what the rows of one line of a summary have in common. The reasons of one cause differ in a key or a number, but
// they begin alike and have as many words.
type groupID struct {
	outcome   string
	kind      string
	firstWord string
	words     int
}

// groupIDOf returns the group of a row, whose reason has the given words.
func groupIDOf(r journal.Row, reason []string) groupID {
	return groupID{
		outcome:   OutcomeText(r),
		kind:      r.Kind,
		firstWord: cmp.Or(reason...),
		words:     len(reason),
	}
}

// group is one line of a summary.
type group struct {
	groupID
	rows     int
	attempts int64
	// reason has a star for each word in which the rows differ.
	reason []string
}

func (g *group) add(r journal.Row, reason []string) {
	g.rows++
	g.attempts += r.Times
	for i, word := range reason {
		if g.reason[i] != word {
			g.reason[i] = "*"
		}
	}
}

// groupsOf groups rows by outcome, kind and reason. The group with the most runs is first.
func groupsOf(rows []journal.Row) []*group {
	var groups []*group
	byID := map[groupID]*group{}
	for _, r := range rows {
		reason := strings.Fields(Reason(r))
		id := groupIDOf(r, reason)
		if byID[id] == nil {
			byID[id] = &group{groupID: id, reason: reason}
			groups = append(groups, byID[id])
		}
		byID[id].add(r, reason)
	}
	slices.SortStableFunc(groups, func(a, b *group) int { return cmp.Compare(b.attempts, a.attempts) })
	return groups
}

// summary writes one line for each group of rows.
func (t table) summary(rows []journal.Row) {
	groups := groupsOf(rows)
	t.row("RUNS", "ROWS", "OUTCOME", "KIND", "REASON")
	for _, g := range groups[:min(len(groups), maxSummaryLines)] {
		t.row(fmt.Sprint(g.attempts), fmt.Sprint(g.rows), g.outcome, cmp.Or(g.kind, "-"), cmp.Or(strings.Join(g.reason, " "), "-"))
	}
	if more := len(groups) - maxSummaryLines; more > 0 {
		t.row("and " + display.Count(more, "rarer cause, which is", "rarer causes, which are") + " among the rows below")
	}
}
