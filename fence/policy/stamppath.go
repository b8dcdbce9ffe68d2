package policy

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// StampPath is the path of the document field that holds the stamp. For a top-level field, convert
// the field name directly to a StampPath. For a nested field, use [NewStampPath]. Two paths are
// equal if they refer to the same field.
type StampPath string

// pathSeparator separates the field names in a [StampPath]. It is invalid UTF-8, so it can't occur
// in a name.
const pathSeparator = "\xff"

// maxPathNames is the maximum nesting depth of the stamp field.
const maxPathNames = 8

// NewStampPath builds a path from field names, starting with the outermost.
func NewStampPath(names ...string) StampPath { return StampPath(strings.Join(names, pathSeparator)) }

// Cut splits the path into its outermost field name and the rest. inside is empty if the outermost
// field is the stamp itself.
func (p StampPath) Cut() (name string, inside StampPath) {
	name, rest, _ := strings.Cut(string(p), pathSeparator)
	return name, StampPath(rest)
}

// Names returns the path's field names, starting with the outermost.
func (p StampPath) Names() []string { return strings.Split(string(p), pathSeparator) }

// String returns the field names joined with dots, or as a JSON array if any name contains a dot.
func (p StampPath) String() string {
	names := p.Names()
	if !strings.Contains(string(p), ".") {
		return strings.Join(names, ".")
	}
	b, err := json.Marshal(names)
	if err != nil {
		return "" // Strings always encode.
	}
	return string(b)
}

// MarshalJSON encodes a top-level field as a string, and a nested field as an array of names.
func (p StampPath) MarshalJSON() ([]byte, error) {
	if names := p.Names(); len(names) > 1 {
		return json.Marshal(names)
	}
	return json.Marshal(string(p))
}

// UnmarshalJSON decodes either a string (a top-level field) or an array of names (a nested field).
func (p *StampPath) UnmarshalJSON(b []byte) error {
	var name string
	if json.Unmarshal(b, &name) == nil {
		*p = StampPath(name)
		return nil
	}
	var names []string
	if err := json.Unmarshal(b, &names); err != nil {
		return fmt.Errorf("decode the stamp path: %w", err)
	}
	*p = NewStampPath(names...)
	return p.Validate()
}

// Validate returns an error if the path can't be used for the stamp field of a CouchDB document.
func (p StampPath) Validate() error {
	names := p.Names()
	switch {
	case slices.Contains(names, ""):
		return errors.New("must be a field name or path without empty segments")
	case names[0][0] == '_':
		return errors.New("must not begin with an underscore, because CouchDB reserves those fields")
	case len(p) > leaseclient.MaxIdentifierBytes:
		return fmt.Errorf("is longer than %d bytes", leaseclient.MaxIdentifierBytes)
	case len(names) > maxPathNames:
		return fmt.Errorf("is nested more than %d levels deep", maxPathNames)
	}
	return nil
}

// stampPath parses couch.stamp. In a version 1 file, a string is a single field name. From version
// 2 on, a string is a dot-separated path. A list of names is a path in every version.
func (p *parser) stampPath(n *yaml.Node) StampPath {
	const at = "couch.stamp"
	var names []string
	if n.Kind == yaml.SequenceNode {
		for i, item := range p.list(n, at) {
			name, ok := p.text(item, fmt.Sprintf("%s[%d]", at, i))
			if !ok {
				return ""
			}
			names = append(names, name)
		}
	} else {
		text, ok := p.text(n, at)
		if !ok {
			return ""
		}
		names = []string{text}
		if p.policy.version > 1 {
			names = strings.Split(text, ".")
		}
	}
	path := NewStampPath(names...)
	if err := path.Validate(); err != nil {
		p.problem(n, at, "%v", err)
	}
	return path
}
