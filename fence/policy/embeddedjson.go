package policy

import (
	"bytes"
	"encoding/json"
	"regexp"
	"unicode/utf8"
)

// IntoJSON is the path segment that parses a string as JSON, as in body.message.json().id. A path
// never looks inside a string without this segment, so an alternative or a "when" condition that
// runs into such a string simply doesn't match.
const IntoJSON = "json()"

// quotedJSON matches the start of a JSON string whose content may be an encoded object or array.
var quotedJSON = regexp.MustCompile(`^"( |\\[nrt])*[{[]`)

// JSONIn returns the JSON object or array that is encoded in the JSON string value. It returns nil
// if value is anything else. value must be valid JSON.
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

// partOfText extracts part of a plain-text message body by applying a path of before() and after()
// segments, such as after( ).before( ).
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
