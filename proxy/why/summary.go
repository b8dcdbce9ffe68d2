package why

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

// maxSummaryLines is the maximum number of causes listed in the summary of `fencerider failures`.
const maxSummaryLines = 20

// groupID identifies the failure journal rows that are merged into one line of the summary. Error
// messages with the same cause usually differ only in a key or a number, so they are grouped by
// their first word and their word count.
type groupID struct {
	outcome   string
	kind      string
	firstWord string
	words     int
}

// groupIDOf returns the summary group of row r. reason is the row's failure reason, split into
// words.
func groupIDOf(r journal.Row, reason []string) groupID {
	return groupID{
		outcome:   OutcomeText(r),
		kind:      r.Kind,
		firstWord: cmp.Or(reason...),
		words:     len(reason),
	}
}

// group accumulates the failure journal rows that share one line of the summary.
type group struct {
	groupID
	rows     int
	attempts int64
	// reason holds the words of the failure reason. Words that differ between the rows are replaced
	// by "*".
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

// groupsOf groups failure journal rows by outcome, job kind and reason. The groups are sorted by
// number of attempts, highest first.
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

// summary prints one line for each group of similar failures.
func (t table) summary(rows []journal.Row) {
	groups := groupsOf(rows)
	t.row("ATTEMPTS", "ROWS", "OUTCOME", "KIND", "REASON")
	for _, g := range groups[:min(len(groups), maxSummaryLines)] {
		t.row(fmt.Sprint(g.attempts), fmt.Sprint(g.rows), g.outcome, cmp.Or(g.kind, "-"), cmp.Or(strings.Join(g.reason, " "), "-"))
	}
	if more := len(groups) - maxSummaryLines; more > 0 {
		t.row("and " + display.Count(more, "less frequent cause", "less frequent causes") + ", listed in the rows below")
	}
}
