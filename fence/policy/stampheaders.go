package policy

import "go.yaml.in/yaml/v3"

// TextStamps reports whether all stamp headers of a message are sent as strings. Otherwise the
// fencing token is sent as an integer.
func (p *Policy) TextStamps() bool { return p != nil && p.rabbit.textStamps }

// textStamps parses rabbit.stamp_headers, and reports whether its value is "text".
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
