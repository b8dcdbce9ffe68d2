package journal

import (
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
)

// When any of several jobs could have produced a dropped result, those jobs (the suspects) are
// stored as a single string, which released versions print verbatim:
//
//	one of 3 jobs: QUEUE (KIND, id ID) or QUEUE (id ID) or QUEUE (KIND) or others
//
// A row has no space for a second, structured copy. This file therefore parses the string back into
// job labels.

// Jobs returns the row's job, followed by any other jobs that could have made the refused write.
// Jobs in that list that have neither a kind nor an ID are omitted. The last kind or ID may be
// truncated, in which case it ends with [Ellipsis].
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

// parseLabel parses a job description of the form "KIND, id ID", "id ID" or "KIND".
func parseLabel(about string) jobs.Label {
	if id, hasNoKind := strings.CutPrefix(about, "id "); hasNoKind {
		return jobs.Label{MessageID: id}
	}
	kind, id, _ := strings.Cut(about, ", id ")
	return jobs.Label{Kind: kind, MessageID: id}
}

// lastQueue returns the last queue name in a list of the form "QUEUE or QUEUE".
func lastQueue(queues string) string {
	all := strings.Split(queues, " or ")
	return all[len(all)-1]
}
