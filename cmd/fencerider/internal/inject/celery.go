package inject

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/starintel/fencerider/config/redirect"
)

var (
	// brokerOption finds the value of Celery's option for its broker, and reference the variable that such a value consists of.
	brokerOption = regexp.MustCompile(`\s(?:-b|--broker)[\s=]+["']?([^\s"']+)`)
	reference    = regexp.MustCompile(`^\$[({]?(\w+)[)}]?$`)
)

// celeryBrokers returns the variables from which Celery takes its broker, where the manifest does not show their values.
func (w *workload) celeryBrokers(worker node) ([]string, error) {
	env, command := worker.get("env"), commandLine(worker)
	names := slices.DeleteFunc(slices.Clone(redirect.CeleryBrokers), func(name string) bool { return !env.named(name).exists() })
	if redirect.RunsCelery(command) {
		switch option := brokerOption.FindStringSubmatch(command); {
		case option == nil && w.option("target") == "":
			// The jobs come from a broker that Celery has in its code, or in a variable of envFrom.
			names = append(names, redirect.CeleryBroker)
		case option == nil, redirect.IsNonAMQPBroker(option[1]):
		case reference.MatchString(option[1]):
			names = append(names, reference.FindStringSubmatch(option[1])[1])
		case !pointsToSidecar(option[1]):
			return nil, fmt.Errorf("container %s names Celery's broker in its command, so its tasks would bypass the sidecar; "+
				"move the address to the variable %s", worker.str("name"), redirect.CeleryBroker)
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
