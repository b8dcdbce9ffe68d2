package policy

import "go.yaml.in/yaml/v3"

// TextStamps reports whether every header of a message's stamp is a text. Otherwise the fencing token is an integer.
func (p *Policy) TextStamps() bool { return p != nil && p.rabbit.textStamps }

// textStamps reads rabbit.stamp_headers.
func (p *parser) textStamps(n *yaml.Node) bool {
	if n == nil {
		return false
	}
	word, ok := p.word(n, "rabbit.stamp_headers")
	if ok && word != "typed" && word != "text" {
		p.problem(n, "rabbit.stamp_headers", "must be typed or text")
	}
	return word == "text"
}
