package traffic

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

const (
	// reportStart begins the paragraph of a suggestion that summarizes its trial.
	reportStart = "Tried on "
	// maxSubjects bounds the names in one line of a report.
	maxSubjects = 6
)

// Report returns the summary of a suggestion: the result of its trial, and the parts that it serializes, refuses or leaves
// unfenced. Its lines are comments, so that a policy file stays valid if they end up in it.
func Report(suggestion string) string {
	for paragraph := range strings.SplitSeq(suggestion, "\n\n") {
		if strings.HasPrefix(paragraph, "# "+reportStart) {
			return paragraph + "\n"
		}
	}
	return ""
}

// findings collects subjects by the sentence that is said about them.
type findings struct {
	sentences []string
	subjects  map[string][]string
}

func (f *findings) add(subject, sentence string) {
	if f.subjects == nil {
		f.subjects = map[string][]string{}
	}
	if f.subjects[sentence] == nil {
		f.sentences = append(f.sentences, sentence)
	}
	f.subjects[sentence] = append(f.subjects[sentence], subject)
}

// lines returns one line for each sentence.
func (f *findings) lines(title string) (lines []string) {
	for _, sentence := range f.sentences {
		subjects := f.subjects[sentence]
		if more := len(subjects) - maxSubjects; more > 0 {
			subjects = append(subjects[:maxSubjects:maxSubjects], fmt.Sprintf("and %d more", more))
		}
		lines = append(lines, title+": "+strings.Join(subjects, "; ")+". "+sentence)
	}
	return lines
}

func (s *suggestion) report(t *trial) []string {
	var serialized, unfenced, unsure findings
	jobs := 0
	for _, q := range s.acks {
		subject := fmt.Sprintf("queue %q", q.pattern)
		if q.like == nil {
			jobs += len(q.items)
		}
		if !q.gap.harmless() {
			unfenced.add(subject, string(q.gap))
		}
		if !q.leased() {
			continue
		}
		serialized.add(subject+" by "+strings.Join(q.target.sources, " or "), s.serialization(q))
		for _, doubt := range q.doubts() {
			unsure.add(subject, doubt)
		}
	}
	for _, r := range slices.Concat(s.couch, s.rabbit) {
		if !r.gap.harmless() {
			unfenced.add(r.subject(), string(r.gap))
		}
	}
	if s.subtasks {
		unfenced.add("tasks that a task sends", string(gapSubtasks))
	}
	open := s.openEndpoints()
	for _, name := range slices.Sorted(maps.Keys(open)) {
		unfenced.add(fmt.Sprintf("%s in %q", listOf(open[name]), name), string(gapEndpoint))
	}
	first := fmt.Sprintf("%s%d sampled jobs and %d writes: %d writes are fenced, and none is refused.", reportStart, jobs, t.writes, t.fenced)
	lines := slices.Concat([]string{first}, unfenced.lines("Not fenced"), serialized.lines("Serialized"), unsure.lines("Unsure"))
	if s.thinned {
		lines = append(lines, fmt.Sprintf("INCOMPLETE: samples beyond %d MiB were dropped. Rare kinds of jobs may be missing.", maxKept>>20))
	}
	if s.full {
		lines = append(lines, fmt.Sprintf("INCOMPLETE: names beyond %d, or with odd characters, are missing. Cover them with patterns.", maxNames))
	}
	return append(lines, "Not seen: other queues, databases and routing keys stay unfenced, as do new documents and messages "+
		"that lack a rule's field. A fenced write for another target than its job's is refused. Observe every kind of job.")
}

// serialization says which jobs of a leased queue run one after the other.
func (s *suggestion) serialization(q *queueRule) string {
	text := "Jobs of one target run one at a time"
	if q.mayBatch() {
		text = "Jobs of one target run on one channel at a time"
	}
	if slices.ContainsFunc(slices.Concat(s.couch, s.rabbit), func(r *rule) bool { return r.inHand }) {
		text += ", and a worker gets one target at a time (keep its prefetch at 1)"
	}
	if s.workflow() != "" {
		return text + ". Jobs call another service, so they have their own workflow_name, and other services do not wait for them."
	}
	return text + ", also in other services with the same defaults."
}

// doubts returns the guesses in the rule of a leased queue.
func (q *queueRule) doubts() (doubts []string) {
	if q.like != nil {
		return []string{fmt.Sprintf("No job came, so the rule is that of %q.", q.like.pattern)}
	}
	t := q.target
	switch {
	case t.perJob:
		doubts = append(doubts, t.sources[0]+" seems to be the id of a job, so two jobs of one target can run at once. "+
			"Put the target into jobs and writes.")
	case t.sharedValues < fewTargets || hintOf(t.sources[0]) < 0:
		doubts = append(doubts, fmt.Sprintf("Writes share %s with their jobs, but that may be chance. Observe more targets.", t.sources[0]))
	}
	if len(t.rivals) > 0 {
		doubts = append(doubts, "The target could also be "+strings.Join(t.rivals, " or ")+".")
	}
	if t.missing > 0 {
		doubts = append(doubts, "Some jobs name no target, and run without a lease.")
	}
	if q.mayBatch() && !q.batches {
		doubts = append(doubts, "The worker may collect batches, hence per_target: many. With several replicas, batches need a time limit. "+
			"Observe a job that comes alone.")
	}
	return doubts
}

// subject names the writes of a rule for people.
func (r *rule) subject() string {
	place, part := "exchange", "routing key"
	if r.couch {
		place, part = "database", "documents"
	}
	switch text := fmt.Sprintf("%s %q", place, r.name); {
	case r.besides:
		return "the rest of " + text
	case r.within != "":
		return fmt.Sprintf("%s, %s %q", text, part, r.within)
	default:
		return text
	}
}
