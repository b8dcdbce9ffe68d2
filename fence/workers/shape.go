package workers

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/policy"
)

// maxProblems is the maximum number of problems that are listed in one error.
const maxProblems = 20

// shapeChecker finds the places where a YAML document doesn't match the structure of [file]. The
// YAML decoder still decides whether a file is valid. shapeChecker only produces more readable
// errors, because the decoder's errors refer to Go types.
type shapeChecker struct{ problems []string }

// explain returns a readable error for a workers file that the YAML decoder failed to decode.
func explain(data []byte, decodeErr error) error {
	var doc yaml.Node
	if yaml.Unmarshal(data, &doc) == nil && len(doc.Content) > 0 {
		var s shapeChecker
		if s.file(doc.Content[0]); len(s.problems) > 0 {
			return errors.New(strings.Join(s.problems, "\n"))
		}
	}
	return errors.New("invalid YAML: " + policy.NotYAML(string(data), decodeErr))
}

func (s *shapeChecker) problem(n *yaml.Node, at, text string) {
	if at != "" {
		text = at + ": " + text
	}
	if len(s.problems) < maxProblems {
		s.problems = append(s.problems, fmt.Sprintf("line %d: %s", n.Line, text))
	}
}

func (s *shapeChecker) file(n *yaml.Node) {
	fields := s.mapping(n, "", "version", "workers")
	s.number(fields["version"], "version")
	for i, worker := range s.list(fields["workers"], "workers") {
		at := fmt.Sprintf("workers[%d]", i)
		fields := s.mapping(worker, at, "name", "uid", "token_sha256", "leases")
		s.text(fields["name"], at+".name")
		s.number(fields["uid"], at+".uid")
		s.text(fields["token_sha256"], at+".token_sha256")
		for k, lease := range s.list(fields["leases"], at+".leases") {
			at := fmt.Sprintf("%s.leases[%d]", at, k)
			patterns := s.mapping(lease, at, components[:]...)
			for _, name := range components {
				s.text(patterns[name], at+"."+name)
			}
		}
	}
}

// hasValue reports whether n is a value that needs checking. Missing values and nulls don't, and an
// alias is checked where its anchor is defined.
func hasValue(n *yaml.Node) bool { return n != nil && n.Kind != yaml.AliasNode && n.Tag != "!!null" }

// mapping checks that n is a YAML mapping without unknown or duplicate keys, and returns its values
// by key.
func (s *shapeChecker) mapping(n *yaml.Node, at string, known ...string) map[string]*yaml.Node {
	if !hasValue(n) {
		return nil
	}
	if n.Kind != yaml.MappingNode {
		s.problem(n, at, "must be a mapping; valid fields are "+strings.Join(known, ", "))
		return nil
	}
	values := map[string]*yaml.Node{}
	for pair := range slices.Chunk(n.Content, 2) {
		switch key := pair[0]; {
		case key.Tag == "!!merge":
		case !slices.Contains(known, key.Value):
			s.problem(key, at, unknownKey(key.Value, known))
		case values[key.Value] != nil:
			s.problem(key, at, fmt.Sprintf("duplicate field %q", key.Value))
		default:
			values[key.Value] = pair[1]
		}
	}
	return values
}

// unknownKey returns the error text for an unknown YAML key, and suggests a similar known key if
// there is one.
func unknownKey(key string, known []string) string {
	key = key[:min(len(key), 64)]
	hint := ""
	if near := policy.Nearest(key, known); near != "" {
		hint = fmt.Sprintf(", did you mean %q", near)
	}
	return fmt.Sprintf("unknown field %q%s; valid fields are %s", key, hint, strings.Join(known, ", "))
}

func (s *shapeChecker) list(n *yaml.Node, at string) []*yaml.Node {
	if !hasValue(n) {
		return nil
	}
	if n.Kind != yaml.SequenceNode {
		s.problem(n, at, "must be a list")
		return nil
	}
	return n.Content
}

func (s *shapeChecker) text(n *yaml.Node, at string) {
	if hasValue(n) && n.Kind != yaml.ScalarNode {
		s.problem(n, at, "must be a string; put quotes around a value that starts with { or [")
	}
}

func (s *shapeChecker) number(n *yaml.Node, at string) {
	if hasValue(n) && n.Decode(new(int)) != nil {
		s.problem(n, at, "must be a number, without quotes")
	}
}

// locationOf describes where the worker at index is defined, for use in error messages. The result
// looks like "line 3: workers[0]".
func locationOf(data []byte, index int) string {
	at := fmt.Sprintf("workers[%d]", index)
	var lines struct{ Workers []yaml.Node }
	if yaml.Unmarshal(data, &lines) != nil || index >= len(lines.Workers) {
		return at
	}
	return fmt.Sprintf("line %d: %s", lines.Workers[index].Line, at)
}
