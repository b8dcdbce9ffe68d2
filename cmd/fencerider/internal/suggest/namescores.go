package suggest

import (
	"regexp"

	"github.com/starintel/fencerider/fence/traffic"
)

const (
	// perJobScore rates a name whose value differs between two jobs of one target.
	perJobScore = -12
	// coarseScore rates a name whose value is the same for many targets.
	coarseScore = -6
	// idScore rates a name such as order_id.
	idScore = 2
)

// nameScores rate the name of a field as that of a target. The first match applies.
var nameScores = []struct {
	name  *regexp.Regexp
	score float64
}{
	// These differ between two jobs of one target, so a lease of them would exclude nobody.
	{regexp.MustCompile(`(job|task|request|message|msg|trace|correlation|run|event|lease|execution)[_-]?(uu)?id$|` +
		`(time|timestamp|date|[_-]at|edat)$|idempoten|dedup|^(ts|nonce|uuid|(ce|cloudevents)[:_-]id)$`), perJobScore},
	{regexp.MustCompile(`(type|kind|actor|action|status|state|version|priority|attempts?|retries|depth|^count)$|^(queue|task)$|` +
		`(tenant|region|country|locale|language|currency)([_-]?id)?$`), coarseScore},
	{regexp.MustCompile(`^routing_key|^(n|no|number|seq|sequence|index|position|offset|total|sum)$`), -1},
	{regexp.MustCompile(`target`), 3},
	{traffic.IDName, idScore},
	{regexp.MustCompile(`^(id|0)$|name$`), 1},
}

// nameScore rates the name of a source.
func nameScore(source string) float64 {
	name := traffic.NameOf(source)
	for _, h := range nameScores {
		if h.name.MatchString(name) {
			return h.score
		}
	}
	return 0
}

var (
	// jobWord matches the name of a field in which a write refers to its job, such as last_job.
	jobWord = regexp.MustCompile(`job|task|request|message|correlation`)
	// dedupWord matches the name of a database, or the prefix of ids, under which a worker notes the jobs that it has handled.
	dedupWord = regexp.MustCompile(`(?i)handled|processed|seen|done|dedup|idempoten|inbox`)
	// nameFiller matches the parts in which two spellings of a name differ, as order_id, orderId and x-order do.
	nameFiller = regexp.MustCompile(`^x-|[_-]?id$|[_:/.*-]`)
)

// sameName reports whether two sources, or a source and the prefix of an id, are named after the same thing.
func sameName(a, b string) bool {
	a, b = nameFiller.ReplaceAllString(traffic.NameOf(a), ""), nameFiller.ReplaceAllString(traffic.NameOf(b), "")
	return a == b && len(a) > 1
}
