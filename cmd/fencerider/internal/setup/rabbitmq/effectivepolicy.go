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

// Policies are those of one virtual host. [Policies.candidatesFor] is the one place that decides which
// of them applies to a queue.
type Policies struct {
	// version is that of RabbitMQ. An unknown one counts as the latest.
	version          string
	users, operators []policy
}

// candidates are the policies of which RabbitMQ applies at most one to a queue. There are several if their priorities are
// equal, or if only RabbitMQ can evaluate a pattern.
type candidates struct {
	// all has the highest priority first.
	all []policy
	// oneApplies is false if no pattern is known to match.
	oneApplies bool
}

// candidatesFor chooses among the user's policies, or among the operator policies. queueType is empty for a queue that does not exist.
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

// matches reports whether the pattern matches a queue. It prefers the broker's own answer, and
// fails if there is none and the pattern has rare PCRE syntax.
func (o policy) matches(queue string) (bool, error) {
	if _, isKnown := o.brokerMatches.evaluated[queue]; isKnown {
		return slices.Contains(o.brokerMatches.matched, queue), nil
	}
	return Matches(o.Pattern, queue)
}

// only returns the policy that applies, which is zero for none. isCertain is false if RabbitMQ has a choice.
func (c candidates) only() (o policy, isCertain bool) {
	if len(c.all) == 1 && c.oneApplies {
		return c.all[0], true
	}
	return policy{}, len(c.all) == 0
}

// values returns each value that a key may have.
func (c candidates) values(key string) (values []json.RawMessage) {
	for _, o := range c.all {
		if o.Keys[key] != nil {
			values = append(values, o.Keys[key])
		}
	}
	return values
}

// isSet reports whether a key has a value, whichever candidate applies.
func (c candidates) isSet(key string) bool { return c.oneApplies && len(c.values(key)) == len(c.all) }

// majorMinor returns zeros for an unknown version.
func (s Policies) majorMinor() (major, minor int) {
	_, _ = fmt.Sscanf(s.version, "%d.%d", &major, &minor)
	return major, minor
}

// unsupportedKeys returns the keys for which RabbitMQ skips a whole policy for a type of queue.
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

// Effective returns the keys that the policy and the operator policy of a classic or quorum queue give it together, and the name
// of that operator policy. The keys are nil if only RabbitMQ can tell.
func (s Policies) Effective(queue, queueType string) (keys map[string]json.RawMessage, operatorPolicy string) {
	users, isUsersCertain := s.candidatesFor(s.users, queue, queueType).only()
	operators, isOperatorsCertain := s.candidatesFor(s.operators, queue, queueType).only()
	if !isUsersCertain || !isOperatorsCertain || queueType != "classic" && queueType != "quorum" {
		return nil, ""
	}
	keys = map[string]json.RawMessage{}
	maps.Copy(keys, users.Keys)
	for key, value := range operators.Keys {
		// Of two limits, the lower one applies. A negative one is none.
		ofUser, usersErr := strconv.Atoi(string(keys[key]))
		ofOperator, operatorsErr := strconv.Atoi(string(value))
		if usersErr != nil || operatorsErr != nil || ofUser < 0 || ofOperator >= 0 && ofOperator < ofUser {
			keys[key] = value
		}
	}
	return keys, operators.Name
}

// typeOf returns the type of a queue. An export of definitions can name it only among the arguments.
func typeOf(queue resource) string {
	declared := strings.Trim(string(queue.Arguments["x-queue-type"]), `"`)
	if declared == "quorum" || declared == "stream" {
		return declared
	}
	return cmp.Or(queue.Type, "classic")
}
