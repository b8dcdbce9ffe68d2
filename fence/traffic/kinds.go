package traffic

import (
	"regexp"

	"github.com/starintel/fencerider/fence/celery"
)

// TaskHeader is the field path of the header that contains a Celery task's name.
const TaskHeader = "header." + celery.NameHeader

var (
	// kindSource matches the field paths in which producers commonly put a job's type. These are
	// the only fields whose values are stored as plain text.
	kindSource = regexp.MustCompile(`(?i)^(type|(header|body)\.((x-)?(job|task|message|event)?[_-]?(type|kind)|` +
		`task|job|action|event|pattern|actor_name|displayName|job_class))$`)
	// kindName matches job type names such as order.v2.placed, but not IDs.
	kindName = regexp.MustCompile(`^(\pL+\d?[_.:/\\-]*)+$`)
)

// kind returns the job's type name and the path of the field that contains it. The AMQP type
// property takes precedence over headers, and headers take precedence over body fields.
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
