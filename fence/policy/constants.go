package policy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// keyIndex is the index of the key (target_id) among an identity's components.
const keyIndex = 3

// fieldName matches text that looks like the name of an ID field, such as order_id or orderId.
var fieldName = regexp.MustCompile(`(?i:(^|[_.:-])(uu)?id|(^|[_.:])(key|url|number))$|[a-z](I[dD]|Uuid|UUID|Key|Url|URL|Number)$`)

// constant returns the component's text and true if the component has no sources, and is therefore
// the same for every job and write.
func (c component) constant() (string, bool) {
	if len(c.templates) != 1 {
		return "", false
	}
	return c.templates[0].Literal()
}

// constantKey records a rule whose target_id is constant, so that the parser can warn if the author
// probably meant a field name.
type constantKey struct {
	node     *yaml.Node
	at, text string
	// payload is the prefix that the rule would use to read a field: "doc" or "body".
	payload string
	// ofDelivery is set if the rule has "acquire: on_delivery", and can therefore read a job's AMQP
	// properties.
	ofDelivery bool
}

// recordKey collects the input for [parser.warnOfBareFields]: a rule's key if it is constant, or
// else the field paths that the key is read from.
func (p *parser) recordKey(n *yaml.Node, at string, key component, where side) {
	if text, ok := key.constant(); ok {
		payload := ifElse(where == couchSide, "doc", "body")
		p.constantKeys = append(p.constantKeys, constantKey{n, at + ".target_id", strings.TrimSpace(text), payload, where == deliverySide})
	}
	for _, t := range key.templates {
		for _, part := range t.parts {
			if part.source != nil {
				p.keyFields = append(p.keyFields, strings.Join(part.source.path, "."))
			}
		}
	}
}

// warnOfBareFields warns about each constant key that was probably meant to read a field, because
// it looks like a field name or another rule reads a field of that name.
func (p *parser) warnOfBareFields() {
	for _, k := range p.constantKeys {
		isField := fieldName.MatchString(k.text) || slices.Contains(p.keyFields, k.text)
		switch {
		case k.ofDelivery && isIDProperty(k.text):
			p.warn(k.node, k.at, `%q is a constant, so all jobs of this rule share one lease; `+
				`to read the message property, write "{%[1]s}"`, k.text)
		case isField && !spelledLikeSource(k.text):
			field := strings.LastIndex(k.text, ":") + 1
			p.warn(k.node, k.at, `%q is a constant, so all jobs and writes of this rule share one lease; to read the field, write "%s{any:%s.%s}"`,
				k.text, k.text[:field], k.payload, k.text[field:])
		}
	}
}

// ConstantKeys returns a line of text for each queue whose jobs all share one constant key. This
// isn't necessarily a mistake, since a constant key is how to run jobs one at a time.
func (p *Policy) ConstantKeys() (list []string) {
	for _, r := range p.rabbit.acks {
		if !r.onDelivery || r.kind != nil {
			continue
		}
		if text, ok := r.identity[keyIndex].constant(); ok {
			list = append(list, fmt.Sprintf("%s: all jobs in queue %q share the constant key %q", r.at, r.queue, text))
		}
	}
	return list
}
