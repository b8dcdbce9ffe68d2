package rabbitmq

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

func ourPolicyName(queue string) string { return "fencerider." + queue }

func (p *plan) ourPolicy(queue string) (policy, bool) {
	return find(p.have.Policies, func(o policy) bool { return o.VHost == p.vhost && o.Name == ourPolicyName(queue) })
}

func (p *plan) lookUp(list []resource, name string) (resource, bool) {
	return find(list, func(r resource) bool { return r.VHost == p.vhost && r.Name == name })
}

// matching returns the user's policies whose patterns match a queue, the highest priority first.
func (p *plan) matching(queue string) (found []policy, err error) {
	for _, candidate := range p.have.Policies {
		if candidate.VHost != p.vhost || candidate.Name == ourPolicyName(queue) {
			continue
		}
		if matches, err := Matches(candidate.Pattern, queue); err != nil {
			return nil, fmt.Errorf("queue %s: only RabbitMQ can tell whether the policy %s matches it; simplify its pattern, or use rabbitmqctl",
				queue, candidate.Name)
		} else if matches {
			found = append(found, candidate)
		}
	}
	slices.SortFunc(found, func(a, b policy) int { return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Name, b.Name)) })
	return found, nil
}

// version returns zeros for an unknown version, which counts as the latest.
func (p *plan) version() (major, minor int) {
	_, _ = fmt.Sscanf(p.have.Version, "%d.%d", &major, &minor)
	return major, minor
}

// unsupportedKeys returns the keys for which RabbitMQ skips a whole policy for a type of queue.
func (p *plan) unsupportedKeys(queueType string) []string {
	keys := []string{"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}
	if queueType == "quorum" {
		return append(keys, "max-priority", "queue-mode", "queue-master-locator",
			"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure")
	}
	major, minor := p.version()
	if major == 3 {
		keys = append(keys, "queue-leader-locator")
	}
	if major != 3 || minor >= 13 {
		keys = append(keys, "max-in-memory-length", "max-in-memory-bytes", "target-group-size")
	}
	return append(keys, "delivery-limit", "dead-letter-strategy")
}

// typeOf returns the type of a queue. The management API names it only among the arguments.
func typeOf(queue resource) string {
	declared := strings.Trim(string(queue.Arguments["x-queue-type"]), `"`)
	if declared == "quorum" || declared == "stream" {
		return declared
	}
	return cmp.Or(queue.Type, "classic")
}

// usersPolicy returns the policy that would apply to a queue without ours. It is zero if there is none.
func (p *plan) usersPolicy(name string) (policy, error) {
	matching, err := p.matching(name)
	if err != nil {
		return policy{}, err
	}
	queue, exists := p.lookUp(p.have.Queues, name)
	kind := typeOf(queue)
	dependsOnType := func(o policy) bool { return o.ApplyTo == "classic_queues" || o.ApplyTo == "quorum_queues" }
	switch {
	case kind != "classic" && kind != "quorum":
		return policy{}, fmt.Errorf("queue %s: only classic and quorum queues have dead letters", name)
	case !exists && slices.ContainsFunc(matching, dependsOnType):
		return policy{}, fmt.Errorf("queue %s: declare it first, since its policy depends on its type", name)
	}
	applying := slices.DeleteFunc(matching, func(o policy) bool {
		isUnsupported := exists && slices.ContainsFunc(p.unsupportedKeys(kind), func(key string) bool { return o.Keys[key] != nil })
		return isUnsupported || !slices.Contains([]string{"all", "queues", kind + "_queues"}, o.ApplyTo)
	})
	switch {
	case len(applying) == 0:
		return policy{}, nil
	case len(applying) > 1 && applying[0].Priority == applying[1].Priority:
		return policy{}, fmt.Errorf("queue %s: RabbitMQ may apply the policy %s or %s; give them different priorities",
			name, applying[0].Name, applying[1].Name)
	}
	return applying[0], nil
}

// setPolicy gives a queue a policy of its own, since only the policy with the highest priority applies.
func (p *plan) setPolicy(queue string, keys table) error {
	matching, err := p.matching(queue)
	if err != nil {
		return err
	}
	priority := 1
	if len(matching) > 0 {
		priority = max(1, matching[0].Priority+1)
	}
	wanted := policy{p.vhost, ourPolicyName(queue), "^" + regexp.QuoteMeta(queue) + "$", "queues", priority, keys}
	old, _ := p.ourPolicy(queue)
	if p.acceptsFurtherKeys {
		old.Keys = p.withoutFurtherKeys(queue, old.Keys, keys)
	}
	if old.Pattern == wanted.Pattern && old.ApplyTo == wanted.ApplyTo && old.Priority == priority && old.Keys.String() == keys.String() {
		p.say("queue %s: policy unchanged", queue)
		return nil
	}
	p.added.Policies = append(p.added.Policies, wanted)
	p.say("queue %s: set the policy %s to %s", queue, wanted.Name, keys)
	return nil
}

// withoutFurtherKeys returns the stored keys that were imported. It warns of another key for which RabbitMQ skips the policy.
func (p *plan) withoutFurtherKeys(name string, stored, imported table) table {
	queue, _ := p.lookUp(p.have.Queues, name)
	kept := table{}
	for _, key := range slices.Sorted(maps.Keys(stored)) {
		if imported[key] != nil {
			kept[key] = stored[key]
		} else if slices.Contains(p.unsupportedKeys(typeOf(queue)), key) {
			p.skippedPolicies = append(p.skippedPolicies, fmt.Sprintf(
				"queue %s: warning: the broker has added %s to the policy %s, which so does not apply to this queue", name, key, ourPolicyName(name)))
		}
	}
	return kept
}
