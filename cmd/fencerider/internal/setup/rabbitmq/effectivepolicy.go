package rabbitmq

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Policies holds the policies and operator policies of one virtual host. Only
// [Policies.candidatesFor] decides which of them applies to a queue.
type Policies struct {
	// version is the RabbitMQ version. An unknown version is treated as the latest.
	version          string
	users, operators []policy
}

// candidates holds the policies that might apply to a queue, of which RabbitMQ applies at most one.
// There can be several candidates if priorities are tied, or if a pattern uses PCRE syntax that
// this package can't evaluate.
type candidates struct {
	// all lists the candidate policies, highest priority first.
	all []policy
	// oneApplies is set if at least one candidate's pattern is known to match the queue.
	oneApplies bool
}

// candidatesFor returns the policies that might apply to a queue. among is a list of either regular
// policies or operator policies. queueType is empty if the queue doesn't exist.
func (s Policies) candidatesFor(among []policy, queue, queueType string) (found candidates) {
	suitable := slices.DeleteFunc(slices.Clone(among), func(o policy) bool {
		isForType := slices.Contains([]string{"all", "queues", queueType + "_queues"}, o.ApplyTo)
		if suits, isKnown := o.brokerMatches.applicable[queue]; isKnown {
			return !isForType || !suits
		}
		return !isForType || slices.ContainsFunc(s.unsupportedKeys(queueType), func(key string) bool { return o.Keys[key] != nil })
	})
	slices.SortFunc(suitable, func(a, b policy) int { return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Name, b.Name)) })
	for _, o := range suitable {
		if found.oneApplies && o.Priority < found.all[len(found.all)-1].Priority {
			break
		}
		if matches, undecided := o.matches(queue); matches || undecided != nil {
			found.all = append(found.all, o)
			found.oneApplies = found.oneApplies || undecided == nil
		}
	}
	return found
}

// matches reports whether the policy's pattern matches a queue name. It uses the broker's own
// result if there is one. Otherwise it evaluates the pattern locally, and returns an error for
// unsupported PCRE syntax.
func (o policy) matches(queue string) (bool, error) {
	if _, isKnown := o.brokerMatches.evaluated[queue]; isKnown {
		return slices.Contains(o.brokerMatches.matched, queue), nil
	}
	return Matches(o.Pattern, queue)
}

// only returns the policy that applies to the queue, or the zero policy if none does. isCertain is
// false if the candidates don't determine which policy RabbitMQ applies.
func (c candidates) only() (o policy, isCertain bool) {
	if len(c.all) == 1 && c.oneApplies {
		return c.all[0], true
	}
	return policy{}, len(c.all) == 0
}

// values returns the value of a policy key in each candidate policy that sets it.
func (c candidates) values(key string) (values []json.RawMessage) {
	for _, o := range c.all {
		if o.Keys[key] != nil {
			values = append(values, o.Keys[key])
		}
	}
	return values
}

// isSet reports whether a policy key is certain to be set: one of the candidate policies applies,
// and all of them set the key.
func (c candidates) isSet(key string) bool { return c.oneApplies && len(c.values(key)) == len(c.all) }

// majorMinor returns RabbitMQ's major and minor version, or zeros if the version is unknown.
func (s Policies) majorMinor() (major, minor int) {
	_, _ = fmt.Sscanf(s.version, "%d.%d", &major, &minor)
	return major, minor
}

// unsupportedKeys returns the policy keys that a queue type doesn't support. RabbitMQ ignores the
// entire policy for such a queue if the policy contains any of them.
func (s Policies) unsupportedKeys(queueType string) []string {
	keys := []string{"max-age", "stream-max-segment-size-bytes", "initial-cluster-size", "selector-fields", "selector-field-max-bytes"}
	switch queueType {
	case "quorum":
		return append(keys, "max-priority", "queue-mode", "queue-master-locator",
			"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure")
	case "classic":
		major, minor := s.majorMinor()
		if major == 3 {
			keys = append(keys, "queue-leader-locator")
		}
		if major != 3 || minor >= 13 {
			keys = append(keys, "max-in-memory-length", "max-in-memory-bytes", "target-group-size")
		}
		return append(keys, "delivery-limit", "dead-letter-strategy")
	}
	return nil
}

// Effective returns the merged definition of the policy and the operator policy that apply to a
// classic or quorum queue, and the operator policy's name. keys is nil for other queue types, or if
// it is uncertain which policies RabbitMQ applies.
func (s Policies) Effective(queue, queueType string) (keys map[string]json.RawMessage, operatorPolicy string) {
	users, isUsersCertain := s.candidatesFor(s.users, queue, queueType).only()
	operators, isOperatorsCertain := s.candidatesFor(s.operators, queue, queueType).only()
	if !isUsersCertain || !isOperatorsCertain || queueType != "classic" && queueType != "quorum" {
		return nil, ""
	}
	keys = map[string]json.RawMessage{}
	maps.Copy(keys, users.Keys)
	for key, value := range operators.Keys {
		// If both policies set a numeric limit, the lower limit applies.
		ofUser, usersErr := strconv.Atoi(string(keys[key]))
		ofOperator, operatorsErr := strconv.Atoi(string(value))
		if usersErr != nil || operatorsErr != nil || lowestLimit(ofUser, ofOperator) == ofOperator {
			keys[key] = value
		}
	}
	return keys, operators.Name
}

// typeOf returns a queue's type, such as "classic" or "quorum". It checks the x-queue-type argument
// first, because exported definitions may have no type field.
func typeOf(queue resource) string {
	declared := strings.Trim(string(queue.Arguments["x-queue-type"]), `"`)
	if declared == "quorum" || declared == "stream" {
		return declared
	}
	return cmp.Or(queue.Type, "classic")
}
