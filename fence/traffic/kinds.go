package traffic

import (
	"regexp"

	"github.com/starintel/fencerider/fence/celery"
)

// TaskHeader is the source that has the name of a Celery task.
const TaskHeader = "header." + celery.NameHeader

var (
	// kindSource matches the sources in which producers name the kind of a job. Only their values are kept as text.
	kindSource = regexp.MustCompile(`(?i)^(type|(header|body)\.((x-)?(job|task|message|event)?[_-]?(type|kind)|` +
		`task|job|action|event|pattern|actor_name|displayName|job_class))$`)
	// kindName matches a name such as order.v2.placed, and no id.
	kindName = regexp.MustCompile(`^(\pL+\d?[_.:/\\-]*)+$`)
)

// kind returns the name of a job's kind, and its source. The property type comes before a header, and a header before a field.
func (t sourceValues) kind(isTask bool) (name, source string) {
	for candidate, text := range t {
		named := !isTask && kindSource.MatchString(candidate) && kindName.MatchString(text)
		ofTask := isTask && candidate == TaskHeader && !unwritable.MatchString(text)
		if (named || ofTask) && candidate > source && len(text) <= maxSource {
			name, source = text, candidate
		}
	}
	return name, source
}
