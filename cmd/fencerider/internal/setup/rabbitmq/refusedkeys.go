package rabbitmq

import (
	"context"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// An upgrade of RabbitMQ keeps each policy, also one with keys that the new version refuses in a new policy. The copy of
// a user's policy leaves such keys out. [factsStep] asks the broker's validator for them. The management API has no
// such call, so a dry run knows only the keys for mirroring and locatorKey. The refusal of an import names the others.

const locatorKey = "queue-master-locator"

// copyKeys returns the keys of a user's policy that the broker still takes, and names the others.
func (p *plan) copyKeys(queue string, users policy) table {
	major, _ := p.policies().majorMinor()
	copied := table{}
	for _, key := range slices.Sorted(maps.Keys(users.Keys)) {
		isForMirroring := strings.HasPrefix(key, "ha-")
		if isForMirroring && major != 3 || slices.Contains(p.refusedKeys, key) || slices.Contains(users.brokerMatches.refusedKeys, key) {
			p.logf("queue %s: the copy of your policy %s leaves out %s, which this RabbitMQ refuses in a new policy", queue, users.Name, key)
			continue
		}
		copied[key] = users.Keys[key]
		p.copiedKeys = append(p.copiedKeys, key)
	}
	return copied
}

// deprecatedFeature is a row of the API's list. Earlier versions leave the state out.
type deprecatedFeature struct {
	Name  string `json:"name"`
	State string `json:"state"`
	Phase string `json:"deprecation_phase"`
}

// deniesLocator is false for a broker that does not list its deprecated features.
func (m Management) deniesLocator(ctx context.Context, b Broker) bool {
	var features []deprecatedFeature
	_ = b.withTimeout(ctx, func(ctx context.Context) error { // the import finds the key, too
		return m.API.DoJSON(ctx, http.MethodGet, "/api/deprecated-features", nil, &features)
	})
	feature, isListed := find(features, func(f deprecatedFeature) bool { return f.Name == "queue_master_locator" })
	if feature.State != "" {
		return feature.State == "denied"
	}
	return isListed && feature.Phase != "permitted_by_default"
}

var (
	// validationFailure matches RabbitMQ's reason for the refusal of a policy, without the policy's name behind it.
	validationFailure = regexp.MustCompile(`(?s)Validation failed(.*?)(\(vhost: |$)`)
	keyName           = regexp.MustCompile(`[\w-]+`)
)

// keysNamedIn returns the copied keys about which a refusal of the import complains.
func (p *plan) keysNamedIn(refusal error) []string {
	found := validationFailure.FindStringSubmatch(refusal.Error())
	if found == nil {
		return nil
	}
	return slices.DeleteFunc(keyName.FindAllString(found[1], -1), func(word string) bool { return !slices.Contains(p.copiedKeys, word) })
}
