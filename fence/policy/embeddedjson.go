package policy

import (
	"bytes"
	"encoding/json"
	"regexp"
	"unicode/utf8"
)

// IntoJSON is the segment of a path that leads into a string which holds JSON. A path without it never enters a string, so
// an alternative or a "when" that passes over such a string keeps doing so.
const IntoJSON = "json()"

// quotedJSON matches the beginning of a JSON string that may hold an object or an array.
var quotedJSON = regexp.MustCompile(`^"( |\\[nrt])*[{[]`)

// JSONIn returns the object or the array that a valid JSON value holds as a string; nil for any other value.
func JSONIn(value []byte) []byte {
	var text string
	if !quotedJSON.Match(value) || json.Unmarshal(value, &text) != nil {
		return nil
	}
	inner, isJSON := MessageJSON([]byte(text))
	if !isJSON {
		return nil
	}
	return bytes.TrimSpace(inner)
}

// partOfText applies a path such as after( ).before( ) to a body that is a text.
func partOfText(text []byte, path []string) (string, error) {
	if !utf8.Valid(text) {
		return "", problemNotJSON
	}
	rest := string(text)
	for _, segment := range path {
		part, ok := parsePart(segment)
		if !ok {
			return "", problemNotJSON
		}
		var err error
		if rest, err = part.of(rest); err != nil {
			return "", err
		}
	}
	return rest, nil
}
