package policy

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"
)

// maxExactFloat is the largest float that stands for one integer alone.
const maxExactFloat = 1<<53 - 1

// KeyIn returns the key that one valid JSON value stands for. It reports false if the value cannot be a key.
func KeyIn(value []byte) (string, bool) {
	key, err := scalar(value)
	return key, err == nil
}

// IsFallbackKey reports whether a valid JSON value is a key only if no other alternative has one. Floats, and kombu's objects
// other than a UUID, are mostly amounts and dates: 20.0 must not get another lock than 19.99.
func IsFallbackKey(value []byte) bool {
	value = bytes.TrimSpace(value)
	if value[0] == '{' {
		kind, _ := field(value, "__type__")
		return string(kind) != `"uuid"`
	}
	return value[0] != '"' && !isInteger(value)
}

// FloatValue returns the value of a float, which is an [Integer] if the float is a whole number.
func FloatValue(f float64) Value {
	if f != math.Trunc(f) || math.Abs(f) > maxExactFloat {
		return Value{Kind: Unusable}
	}
	return Value{Kind: Integer, Text: strconv.FormatInt(int64(f), 10), float: true}
}

// scalar returns the text of a string, a whole number, or a plain value that kombu has wrapped in an object.
func scalar(value json.RawMessage) (string, error) {
	value = bytes.TrimSpace(value)
	switch {
	case len(value) == 0:
		return "", problemKind
	case value[0] == '"':
		return stringIn(value)
	case value[0] == '{':
		return kombuValue(value)
	case isInteger(value):
		return string(value), nil
	}
	// Workers read a number with a fraction or an exponent as a float, and so does CouchDB.
	f, err := strconv.ParseFloat(string(value), 64)
	if err != nil {
		return "", problemKind
	}
	return FloatValue(f).text()
}

// stringIn returns the text of a JSON string.
func stringIn(value json.RawMessage) (string, error) {
	var s string
	if !utf8.Valid(value) || json.Unmarshal(value, &s) != nil {
		return "", problemNotJSON
	}
	// Go replaces half of a surrogate pair by U+FFFD, so different texts would become one target. A real U+FFFD also
	// stands for unreadable text.
	if strings.ContainsRune(s, utf8.RuneError) {
		return "", problemNotUTF8
	}
	return s, nil
}

// kombuValue returns the text of an object such as {"__type__": "decimal", "__value__": "1.5"}. Celery's library kombu
// writes a UUID, a decimal, a date, a time and bytes that way.
func kombuValue(object json.RawMessage) (string, error) {
	kind, noKind := field(object, "__type__")
	value, noValue := field(object, "__value__")
	if noKind != nil || noValue != nil {
		return "", problemKind
	}
	switch {
	case value[0] != '{':
		return scalar(value)
	case string(kind) == `"uuid"`:
		return kombuUUID(value)
	}
	return "", problemKind
}

// kombuUUID returns the usual text of a UUID that is written as {"hex": "..."}.
func kombuUUID(value json.RawMessage) (string, error) {
	const uuidBytes = 16
	quoted, _ := field(value, "hex")
	digits, _ := stringIn(quoted)
	id, err := hex.DecodeString(digits)
	if err != nil || len(id) != uuidBytes {
		return "", problemKind
	}
	digits = hex.EncodeToString(id)
	return strings.Join([]string{digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]}, "-"), nil
}

// isInteger reports whether a JSON number is an integer in its only spelling. The digits are never converted, so their
// number does not matter.
func isInteger(v []byte) bool {
	digits := bytes.TrimPrefix(v, []byte("-"))
	if len(digits) == 0 {
		return false
	}
	if digits[0] == '0' && len(v) > 1 {
		return false
	}
	for _, c := range digits {
		if c < '0' || c > '9' {
			return false
		}
	}
	return true
}
