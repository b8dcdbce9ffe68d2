package rabbitmq

import (
	"context"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// Existing policies survive a RabbitMQ upgrade even if they contain keys that the new version
// refuses in new policies. Such keys must be omitted when a user's policy is copied. With
// rabbitmqctl, [factsStep] asks the broker's validator which keys it refuses. The management API
// has no equivalent, so a dry run can predict only the ha-* keys and queue-master-locator. A real
// run learns the other keys from the error of a failed import.

const locatorKey = "queue-master-locator"

// copyKeys returns a copy of the user's policy definition without the keys that the broker no
// longer accepts. It adds an output line for each omitted key.
func (p *plan) copyKeys(queue string, users policy) table {
	major, _ := p.policies().majorMinor()
	copied := table{}
	for _, key := range slices.Sorted(maps.Keys(users.Keys)) {
		isForMirroring := strings.HasPrefix(key, "ha-")
		if isForMirroring && major != 3 || slices.Contains(p.refusedKeys, key) || slices.Contains(users.brokerMatches.refusedKeys, key) {
			p.logf("queue %s: the copy of your policy %s leaves out %s, because this RabbitMQ no longer accepts it in new policies",
				queue, users.Name, key)
			continue
		}
		copied[key] = users.Keys[key]
		p.copiedKeys = append(p.copiedKeys, key)
	}
	return copied
}

// deprecatedFeature is an entry in the response of /api/deprecated-features. Older RabbitMQ
// versions omit State.
type deprecatedFeature struct {
	Name  string `json:"name"`
	State string `json:"state"`
	Phase string `json:"deprecation_phase"`
}

// deniesLocator reports whether the broker refuses the deprecated policy key queue-master-locator.
// It returns false if the broker can't list its deprecated features.
func (m Management) deniesLocator(ctx context.Context, b Broker) bool {
	var features []deprecatedFeature
	_ = b.withTimeout(ctx, func(ctx context.Context) error { // on error, a failed import reveals the key
		return m.API.DoJSON(ctx, http.MethodGet, "/api/deprecated-features", nil, &features)
	})
	feature, isListed := find(features, func(f deprecatedFeature) bool { return f.Name == "queue_master_locator" })
	if feature.State != "" {
		return feature.State == "denied"
	}
	return isListed && feature.Phase != "permitted_by_default"
}

var (
	// validationFailure captures the reason in RabbitMQ's "Validation failed" error for a policy,
	// excluding the virtual host and policy name at the end.
	validationFailure = regexp.MustCompile(`(?s)Validation failed(.*?)(\(vhost: |$)`)
	keyName           = regexp.MustCompile(`[\w-]+`)
)

// keysNamedIn returns the keys copied from a user's policy that are mentioned in the validation
// error of a failed import.
func (p *plan) keysNamedIn(refusal error) []string {
	found := validationFailure.FindStringSubmatch(refusal.Error())
	if found == nil {
		return nil
	}
	return slices.DeleteFunc(keyName.FindAllString(found[1], -1), func(word string) bool { return !slices.Contains(p.copiedKeys, word) })
}
