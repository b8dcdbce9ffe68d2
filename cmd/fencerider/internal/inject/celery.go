package inject

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/starintel/fencerider/config/redirect"
)

var (
	// brokerOption captures the value of Celery's -b or --broker option. reference matches a value
	// that is just a reference to a variable, and captures the variable's name.
	brokerOption = regexp.MustCompile(`\s(?:-b|--broker)[\s=]+["']?([^\s"']+)`)
	reference    = regexp.MustCompile(`^\$[({]?(\w+)[)}]?$`)
)

// celeryBrokers returns the variables from which Celery reads its broker URL, so that they are
// redirected even if the manifest doesn't show their values. It fails if the command line contains
// a broker address that bypasses the sidecar.
func (w *workload) celeryBrokers(worker node) ([]string, error) {
	env, command := worker.get("env"), commandLine(worker)
	names := slices.DeleteFunc(slices.Clone(redirect.CeleryBrokers), func(name string) bool { return !env.named(name).exists() })
	if redirect.RunsCelery(command) {
		switch option := brokerOption.FindStringSubmatch(command); {
		case option == nil && w.option("target") == "":
			// The broker may be set in the application's code or through envFrom, so add the
			// variable that overrides both.
			names = append(names, redirect.CeleryBroker)
		case option == nil, redirect.IsNonAMQPBroker(option[1]):
		case reference.MatchString(option[1]):
			names = append(names, reference.FindStringSubmatch(option[1])[1])
		case !pointsToSidecar(option[1]):
			return nil, fmt.Errorf("container %s sets Celery's broker on its command line, so its tasks would bypass the sidecar; "+
				"move the broker URL to the environment variable %s", worker.str("name"), redirect.CeleryBroker)
		}
	}
	values := expandedValues(env)
	return slices.DeleteFunc(names, func(name string) bool {
		value := values[name]
		if m := reference.FindStringSubmatch(value); m != nil {
			value = env.named(m[1]).str("value")
		}
		return redirect.IsNonAMQPBroker(value)
	}), nil
}
