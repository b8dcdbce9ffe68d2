package journal

import (
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
)

// The suspects of a lost result are stored as one text, which released versions print as it is:
//
//	one of 3 jobs: QUEUE (KIND, id ID) or QUEUE (id ID) or QUEUE (KIND) or others
//
// A row has no room for a second copy. So this file converts the text, and readers work on labels.

// Jobs returns the row's job, and the other jobs that may have made its write. A suspect with neither kind nor id is left out.
// The last kind or id may end with [Ellipsis].
func (r Row) Jobs() []jobs.Label {
	return append([]jobs.Label{r.Label}, parseSuspects(r.Suspects)...)
}

func parseSuspects(stored string) []jobs.Label {
	_, list, _ := strings.Cut(stored, " jobs: ")
	var labels []jobs.Label
	for suspect := range strings.SplitSeq(strings.TrimSuffix(list, ")"), ") or ") {
		queues, about, hasAbout := strings.Cut(suspect, " (")
		if !hasAbout {
			continue
		}
		label := parseLabel(about)
		label.Queue = lastQueue(queues)
		labels = append(labels, label)
	}
	return labels
}

// parseLabel reads "KIND, id ID", "id ID" or "KIND".
func parseLabel(about string) jobs.Label {
	if id, hasNoKind := strings.CutPrefix(about, "id "); hasNoKind {
		return jobs.Label{MessageID: id}
	}
	kind, id, _ := strings.Cut(about, ", id ")
	return jobs.Label{Kind: kind, MessageID: id}
}

// lastQueue returns the last queue of "QUEUE or QUEUE".
func lastQueue(queues string) string {
	all := strings.Split(queues, " or ")
	return all[len(all)-1]
}
