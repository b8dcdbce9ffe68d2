package policy

import (
	"regexp"
	"strings"
)

// idPart selects the text before or after the first separator in a document's id or a plain text. The zero value selects all.
type idPart struct {
	separator string
	before    bool
}

var idPartForm = regexp.MustCompile(`^(before|after)\((.+)\)$`)

// parseIDPart recognizes a path such as _id.after(:). An id is a string, so no real field has this path.
func parseIDPart(path []string) (idPart, bool) {
	if len(path) == 2 && path[0] == "_id" {
		return parsePart(path[1])
	}
	return idPart{}, false
}

// parsePart recognizes a segment such as after(:).
func parsePart(segment string) (idPart, bool) {
	if m := idPartForm.FindStringSubmatch(segment); m != nil {
		return idPart{separator: m[2], before: m[1] == "before"}, true
	}
	return idPart{}, false
}

// of returns the part of an id. An id without the separator has no parts.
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
