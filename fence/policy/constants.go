package policy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// keyIndex is the position of target_id among the components.
const keyIndex = 3

// fieldName matches a text that is spelled like the field of a key, such as order_id or orderId.
var fieldName = regexp.MustCompile(`(?i:(^|[_.:-])(uu)?id|(^|[_.:])(key|url|number))$|[a-z](I[dD]|Uuid|UUID|Key|Url|URL|Number)$`)

// constant returns the text of a component that is the same for every job and write.
func (c component) constant() (string, bool) {
	if len(c.templates) != 1 {
		return "", false
	}
	return c.templates[0].Literal()
}

// constantKey is a target_id without a source.
type constantKey struct {
	node     *yaml.Node
	at, text string
	// payload is the word by which the rule reads a field: doc or body.
	payload string
	// ofDelivery is set if the rule can read the properties of a job.
	ofDelivery bool
}

// recordKey records the target of a rule if it is a constant, and else the fields that it reads.
func (p *parser) recordKey(n *yaml.Node, at string, target component, where side) {
	if text, ok := target.constant(); ok {
		payload := ifElse(where == couchSide, "doc", "body")
		p.constantKeys = append(p.constantKeys, constantKey{n, at + ".target_id", strings.TrimSpace(text), payload, where == deliverySide})
	}
	for _, t := range target.templates {
		for _, part := range t.parts {
			if part.source != nil {
				p.keyFields = append(p.keyFields, strings.Join(part.source.path, "."))
			}
		}
	}
}

// warnOfBareFields adds a warning for each constant target that is spelled like a field, or that another rule reads as one.
func (p *parser) warnOfBareFields() {
	for _, k := range p.constantKeys {
		isField := fieldName.MatchString(k.text) || slices.Contains(p.keyFields, k.text)
		switch {
		case k.ofDelivery && isIDProperty(k.text):
			p.warn(k.node, k.at, `%q is a constant, the same for every job and write; a source needs braces in a rule: "{%[1]s}"`, k.text)
		case isField && !spelledLikeSource(k.text):
			field := strings.LastIndex(k.text, ":") + 1
			p.warn(k.node, k.at, `%q is a constant, so all jobs and writes of this rule share one lease; to read the field, write "%s{any:%s.%s}"`,
				k.text, k.text[:field], k.payload, k.text[field:])
		}
	}
}

// ConstantKeys names the queues whose jobs all get the same key. That is right for jobs that must run one at a time.
func (p *Policy) ConstantKeys() (list []string) {
	for _, r := range p.rabbit.acks {
		if !r.onDelivery || r.kind != nil {
			continue
		}
		if text, ok := r.identity[keyIndex].constant(); ok {
			list = append(list, fmt.Sprintf("%s: all jobs of queue %q get the constant key %q", r.at, r.queue, text))
		}
	}
	return list
}
