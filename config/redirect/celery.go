package redirect

import (
	"regexp"
	"strings"
)

const (
	// CeleryBroker is the environment variable that overrides the broker URL in a Celery
	// application's code.
	CeleryBroker = "CELERY_BROKER_URL"
	// CeleryBackend is the environment variable that sets Celery's result backend.
	CeleryBackend = "CELERY_RESULT_BACKEND"
	// CeleryCouchDB is the URL scheme that selects CouchDB as Celery's result backend.
	CeleryCouchDB = "couchdb"
)

// CeleryCommandBrokers lists the environment variables that the `celery` command reads as its
// --broker option. The first one that is set overrides [CeleryBroker]. Programs other than Celery
// use these names too.
var CeleryCommandBrokers = []string{"BROKER_URL", "CELERY_BROKER"}

var celeryCommand = regexp.MustCompile(`(^|[\s/])celery\s`)

// RunsCelery reports whether commandLine invokes the `celery` command.
func RunsCelery(commandLine string) bool { return celeryCommand.MatchString(commandLine) }

// CeleryBrokers lists the environment variables from which any Celery application reads a broker
// URL, however it is started.
var CeleryBrokers = []string{CeleryBroker, "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"}

// IsNonAMQPBroker reports whether value is the URL of a broker that doesn't use AMQP, such as
// Redis.
func IsNonAMQPBroker(value string) bool {
	scheme, _, isAddress := strings.Cut(strings.ToLower(value), "://")
	return isAddress && !strings.Contains(scheme, "amqp") && !strings.Contains(scheme, "rabbitmq")
}

// IsCouchDBBackend reports whether value is a Celery result backend URL that selects CouchDB.
func IsCouchDBBackend(value string) bool {
	a, _ := Parse(value)
	return strings.EqualFold(a.Scheme, CeleryCouchDB)
}
