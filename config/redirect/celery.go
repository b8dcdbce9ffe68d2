package redirect

import (
	"regexp"
	"strings"
)

const (
	// CeleryBroker is the variable that Celery prefers to the broker in its code.
	CeleryBroker = "CELERY_BROKER_URL"
	// CeleryBackend is the variable with Celery's result backend.
	CeleryBackend = "CELERY_RESULT_BACKEND"
	// CeleryCouchDB is the scheme by which Celery chooses CouchDB as its result backend.
	CeleryCouchDB = "couchdb"
)

// CeleryCommandBrokers are the variables that the command `celery` takes for its option --broker. The first one that is set
// replaces [CeleryBroker]. Other programs use these names, too.
var CeleryCommandBrokers = []string{"BROKER_URL", "CELERY_BROKER"}

var celeryCommand = regexp.MustCompile(`(^|[\s/])celery\s`)

// RunsCelery reports whether a command line has the command `celery`.
func RunsCelery(commandLine string) bool { return celeryCommand.MatchString(commandLine) }

// CeleryBrokers are the variables from which every application of Celery takes a broker.
var CeleryBrokers = []string{CeleryBroker, "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"}

// IsNonAMQPBroker reports whether a value names a broker that does not speak AMQP, such as Redis.
func IsNonAMQPBroker(value string) bool {
	scheme, _, isAddress := strings.Cut(strings.ToLower(value), "://")
	return isAddress && !strings.Contains(scheme, "amqp") && !strings.Contains(scheme, "rabbitmq")
}

// IsCouchDBBackend reports whether a value names CouchDB as Celery's result backend.
func IsCouchDBBackend(value string) bool {
	a, _ := Parse(value)
	return strings.EqualFold(a.Scheme, CeleryCouchDB)
}
