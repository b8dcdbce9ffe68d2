package suggest

import (
	"regexp"

	"github.com/starintel/fencerider/fence/traffic"
)

const (
	// perJobScore is the score of a field name such as job_id, whose value differs even between
	// jobs with the same key.
	perJobScore = -12
	// coarseScore is the score of a field name such as status or tenant_id, whose value is shared
	// by many unrelated jobs.
	coarseScore = -6
	// idScore is the score of a field name that looks like an entity's ID, such as order_id.
	idScore = 2
)

// nameScores scores field names by how likely the field is to be a job's key. The first matching
// entry applies.
var nameScores = []struct {
	name  *regexp.Regexp
	score float64
}{
	// These fields are unique to each job, so using one as the key would serialize nothing.
	{regexp.MustCompile(`(job|task|request|message|msg|trace|correlation|run|event|lease|execution)[_-]?(uu)?id$|` +
		`(time|timestamp|date|[_-]at|edat)$|idempoten|dedup|^(ts|nonce|uuid|(ce|cloudevents)[:_-]id)$`), perJobScore},
	{regexp.MustCompile(`(type|kind|actor|action|status|state|version|priority|attempts?|retries|depth|^count)$|^(queue|task)$|` +
		`(tenant|region|country|locale|language|currency)([_-]?id)?$`), coarseScore},
	{regexp.MustCompile(`^routing_key|^(n|no|number|seq|sequence|index|position|offset|total|sum)$`), -1},
	{regexp.MustCompile(`target`), 3},
	{traffic.IDName, idScore},
	{regexp.MustCompile(`^(id|0)$|name$`), 1},
}

// nameScore scores how much the last segment of the path source looks like the name of a key.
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
	// jobWord matches a field name such as last_job, in which a write refers to the job that made
	// it.
	jobWord = regexp.MustCompile(`job|task|request|message|correlation`)
	// dedupWord matches a database name or document ID prefix under which a worker records the jobs
	// that it has already processed.
	dedupWord = regexp.MustCompile(`(?i)handled|processed|seen|done|dedup|idempoten|inbox`)
	// nameFiller matches the affixes and separators to strip from a name, so that order_id, orderId
	// and x-order all reduce to "order".
	nameFiller = regexp.MustCompile(`^x-|[_-]?id$|[_:/.*-]`)
)

// sameName reports whether a and b are named after the same entity, as order_id and "order:*" are.
// Each argument is a field path or a document ID prefix.
func sameName(a, b string) bool {
	a, b = nameFiller.ReplaceAllString(traffic.NameOf(a), ""), nameFiller.ReplaceAllString(traffic.NameOf(b), "")
	return a == b && len(a) > 1
}
