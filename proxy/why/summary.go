package why

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// maxSummaryLines is the maximum number of causes listed in the summary of `fencerider failures`.
	maxSummaryLines = 20
	// maxApart is how many of a group's messages can have a line of their own. In a group with more
	// messages than that, such a message must occur in several rows, and in one of every
	// apartShare rows.
	maxApart   = 3
	apartShare = 20
)

// groupID identifies the failure journal rows that are merged into one line of the summary. Error
// messages with the same cause usually differ only in a key or a number, so they are grouped by
// their first word and their word count.
type groupID struct {
	outcome   string
	kind      string
	firstWord string
	words     int
	// exact is the whole reason, if that is frequent enough for a line of its own.
	exact string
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

// frequentReasons returns the reasons that the summary keeps apart from similar ones. That tells a
// bad deploy, which repeats one message, from bad input. counts holds the number of rows per reason.
func frequentReasons(counts map[string]int) []string {
	all := slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], cmp.Compare(a, b)) })
	if len(all) <= maxApart {
		return all
	}
	total := 0
	for _, n := range counts {
		total += n
	}
	return slices.DeleteFunc(all[:maxApart], func(reason string) bool { return counts[reason] == 1 || counts[reason]*apartShare < total })
}

// groupsOf groups failure journal rows by outcome, job kind and reason. The groups are sorted by
// number of attempts, highest first.
func groupsOf(rows []journal.Row) []*group {
	reasons, counts := make([]string, len(rows)), map[groupID]map[string]int{}
	for i, r := range rows {
		reasons[i] = Reason(r)
		id := groupIDOf(r, strings.Fields(reasons[i]))
		if counts[id] == nil {
			counts[id] = map[string]int{}
		}
		counts[id][reasons[i]]++
	}
	frequent := map[groupID][]string{}
	for id := range counts {
		frequent[id] = frequentReasons(counts[id])
	}

	var groups []*group
	byID := map[groupID]*group{}
	for i, r := range rows {
		reason := strings.Fields(reasons[i])
		id := groupIDOf(r, reason)
		if slices.Contains(frequent[id], reasons[i]) {
			id.exact = reasons[i]
		}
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
