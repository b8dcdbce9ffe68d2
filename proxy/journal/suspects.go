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
// The last kind or id may end with [Cut].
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
		label := parseAbout(about)
		label.Queue = lastOf(queues)
		labels = append(labels, label)
	}
	return labels
}

// parseAbout reads "KIND, id ID", "id ID" or "KIND".
func parseAbout(about string) jobs.Label {
	if id, hasNoKind := strings.CutPrefix(about, "id "); hasNoKind {
		return jobs.Label{MessageID: id}
	}
	kind, id, _ := strings.Cut(about, ", id ")
	return jobs.Label{Kind: kind, MessageID: id}
}

// lastOf returns the last queue of "QUEUE or QUEUE".
func lastOf(queues string) string {
	all := strings.Split(queues, " or ")
	return all[len(all)-1]
}
