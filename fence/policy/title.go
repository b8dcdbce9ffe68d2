package policy

import (
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/redact"
)

// maxSearchedTitle is how many bytes of a title are scanned for secrets. It is longer than the
// displayed part, because a password in a URL can only be recognized by the @ that follows it.
const maxSearchedTitle = 1024

// fieldPath matches text that looks like a field name or a dot-separated field path.
var fieldPath = regexp.MustCompile(`^[\pL\pN_-]+(?:\.[\pL\pN_-]+)*$`)

// titleTemplates are the alternative templates for a job's title, which tells operators what a job
// is about when its key is a hash. Titles are opt-in, because a key may be hashed on purpose to
// hide its value.
type titleTemplates []Template

// read renders the first alternative that has a value. If none has, the title is empty and the job
// still runs normally. Secrets in URLs are masked here, so that they never reach a log, a report or
// the failure journal.
func (t titleTemplates) read(get lookup) string {
	for _, alternative := range t {
		if text, _, err := alternative.render(get); err == nil && text != "" {
			searched := text[:min(len(text), maxSearchedTitle)]
			return printablePrefix(redact.URLs(searched, len(searched) < len(text)), maxJobID)
		}
	}
	return ""
}

// title parses a job rule's "title" field. n is nil if the rule omits the field.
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
	for i, item := range items {
		alternative := p.plainTemplate(item, at, deliverySide)
		if text, isConstant := alternative.Literal(); isConstant {
			p.warnOfConstantTitle(item, at, strings.TrimSpace(text), i > 0 && i == len(items)-1)
		}
		t = append(t, alternative)
	}
	return t
}

// warnOfConstantTitle warns about a title that has no source, such as `title: name`. A constant is
// useful as the last of several alternatives (isFallback), so in that position it causes a warning
// only if it looks like a source or an ID field.
func (p *parser) warnOfConstantTitle(n *yaml.Node, at, text string, isFallback bool) {
	if isFallback && !spelledLikeSource(text) && !fieldName.MatchString(text) {
		return
	}
	source := "body.name"
	if _, err := parseSource(text, deliverySide); err == nil {
		source = text
	} else if fieldPath.MatchString(text) {
		source = "body." + text
	}
	p.warn(n, at, `%q is a constant, so jobs will show this exact text as their title; `+
		`to show a value from the job, put its source in braces, as in "{%s}"`, text, source)
}
