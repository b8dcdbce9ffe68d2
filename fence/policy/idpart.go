package policy

import (
	"regexp"
	"strings"
)

// idPart selects the text before or after the first occurrence of a separator, in a document ID or
// a plain-text body. The zero value selects the whole text.
type idPart struct {
	separator string
	before    bool
}

var idPartForm = regexp.MustCompile(`^(before|after)\((.+)\)$`)

// parseIDPart parses a path such as _id.after(:). The syntax can't clash with a real nested field,
// because _id is always a string.
func parseIDPart(path []string) (idPart, bool) {
	if len(path) == 2 && path[0] == "_id" {
		return parsePart(path[1])
	}
	return idPart{}, false
}

// parsePart parses a path segment such as after(:) or before(:).
func parsePart(segment string) (idPart, bool) {
	if m := idPartForm.FindStringSubmatch(segment); m != nil {
		return idPart{separator: m[2], before: m[1] == "before"}, true
	}
	return idPart{}, false
}

// of returns the selected part of id. If id doesn't contain the separator, the value counts as
// missing.
func (p idPart) of(id string) (string, error) {
	switch before, after, found := strings.Cut(id, p.separator); {
	case !found:
		return "", problemAbsent
	case p.before:
		return before, nil
	default:
		return after, nil
	}
}
