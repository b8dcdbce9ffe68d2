package policy

import "go.yaml.in/yaml/v3"

// titleTemplates are the alternatives of a job's title. A title tells operators what a job is about
// where its key is a hash. A hash can hide a value on purpose, so only a rule with this field has one.
type titleTemplates []Template

// read returns the first alternative that has a value. A job without one has no title, and runs as before.
func (t titleTemplates) read(get lookup) string {
	for _, alternative := range t {
		if text, _, err := alternative.render(get); err == nil && text != "" {
			return shown(text, maxJobID)
		}
	}
	return ""
}

// title parses the key title of a rule for jobs. n is nil if the rule lacks it.
func (p *parser) title(n *yaml.Node, at string, onDelivery bool) (t titleTemplates) {
	if n == nil {
		return nil
	}
	p.needsDelivery(n, at, onDelivery)
	items := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		items = n.Content
	}
	if len(items) == 0 || len(items) > maxAlternatives {
		p.problem(n, at, "must list 1 to %d alternatives", maxAlternatives)
		return nil
	}
	for _, item := range items {
		t = append(t, p.plainTemplate(item, at, deliverySide))
	}
	return t
}
