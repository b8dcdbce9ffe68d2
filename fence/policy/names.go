package policy

import (
	"slices"
	"strings"
)

// Names lists the databases, queues and exchanges that a policy's rules refer to by exact name,
// without wildcards. Each list is sorted.
type Names struct{ Databases, Queues, Exchanges []string }

// Names collects the exact names from all rules, including rules with "fence: off". A routing key
// on the default exchange counts as a queue name.
func (p *Policy) Names() Names {
	var n Names
	if p == nil {
		return n
	}
	add := func(list *[]string, name string, exact bool) {
		if i, found := slices.BinarySearch(*list, name); exact && name != "" && !found {
			*list = slices.Insert(*list, i, name)
		}
	}
	for _, r := range p.couch.rules {
		name, exact := r.database.literal()
		add(&n.Databases, name, exact)
	}
	for _, r := range p.rabbit.acks {
		name, exact := r.queue.literal()
		add(&n.Queues, name, exact)
	}
	for _, r := range p.rabbit.rules {
		name, exact := r.exchange.literal()
		add(&n.Exchanges, name, exact)
		if key := r.routingKey.String(); exact && name == "" {
			add(&n.Queues, key, !strings.ContainsAny(key, "*#"))
		}
	}
	return n
}
