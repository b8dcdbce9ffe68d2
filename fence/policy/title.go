package policy

import (
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/redact"
)

// maxSearchedTitle bounds the part of a title that is searched for secrets. It exceeds the part that
// is shown, because only the @ after a password identifies that password.
const maxSearchedTitle = 1024

// fieldPath matches a text that is spelled like the name or path of a field.
var fieldPath = regexp.MustCompile(`^[\pL\pN_-]+(?:\.[\pL\pN_-]+)*$`)

// titleTemplates are the alternatives of a job's title. A title tells operators what a job is about
// where its key is a hash. A hash can hide a value on purpose, so only a rule with this field has one.
type titleTemplates []Template

// read returns the first alternative that has a value. A job without one has no title, and runs as before.
// The secrets in a title's URLs are masked here, so that no log, report or journal row gets them.
func (t titleTemplates) read(get lookup) string {
	for _, alternative := range t {
		if text, _, err := alternative.render(get); err == nil && text != "" {
			searched := text[:min(len(text), maxSearchedTitle)]
			return printablePrefix(redact.URLs(searched, len(searched) < len(text)), maxJobID)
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
	for i, item := range items {
		alternative := p.plainTemplate(item, at, deliverySide)
		if text, isConstant := alternative.Literal(); isConstant {
			p.warnOfConstantTitle(item, at, strings.TrimSpace(text), i > 0 && i == len(items)-1)
		}
		t = append(t, alternative)
	}
	return t
}

// warnOfConstantTitle warns of a title without a source, such as `title: name`. A constant is
// useful as the last of several alternatives, so that fallback gets a warning only if it is spelled
// like a source or a key's field.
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
	p.warn(n, at, `%q is a constant, so jobs get this text as their title; to show a value of the job, write it in braces, as in "{%s}"`, text, source)
}
