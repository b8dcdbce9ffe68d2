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

// maxExactFloat is the largest integer that a float64 represents unambiguously.
const maxExactFloat = 1<<53 - 1

// KeyIn returns the key that a JSON value represents, or false if the value can't be used as a key.
// value must be valid JSON.
func KeyIn(value []byte) (string, bool) {
	key, err := scalar(value)
	return key, err == nil
}

// IsFallbackKey reports whether a JSON value should be used as a key only if no other alternative
// has a value. This applies to floats, and to the typed objects of Celery's kombu library other
// than UUIDs. Such values are usually amounts or dates, and a job with the amount 20.0 must not use
// a different lock than a job with 19.99. value must be valid JSON.
func IsFallbackKey(value []byte) bool {
	value = bytes.TrimSpace(value)
	if value[0] == '{' {
		kind, _ := field(value, "__type__")
		return string(kind) != `"uuid"`
	}
	return value[0] != '"' && !isInteger(value)
}

// FloatValue converts f to a [Value]. The kind is [Integer] if f is a whole number that a float64
// represents unambiguously, and [Unusable] otherwise.
func FloatValue(f float64) Value {
	if f != math.Trunc(f) || math.Abs(f) > maxExactFloat {
		return Value{Kind: Unusable}
	}
	return Value{Kind: Integer, Text: strconv.FormatInt(int64(f), 10), float: true}
}

// scalar converts a JSON value to the text of a key. It accepts strings, whole numbers, and simple
// values that Celery's kombu library has wrapped in an object.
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
	// Parse a number with a fraction or an exponent as a float, because that is how workers and
	// CouchDB read it.
	f, err := strconv.ParseFloat(string(value), 64)
	if err != nil {
		return "", problemKind
	}
	return FloatValue(f).text()
}

// stringIn decodes a JSON string, and returns an error if it isn't valid Unicode.
func stringIn(value json.RawMessage) (string, error) {
	var s string
	if !utf8.Valid(value) || json.Unmarshal(value, &s) != nil {
		return "", problemNotJSON
	}
	// Go decodes an unpaired surrogate as U+FFFD, which would map different strings to the same
	// key. A literal U+FFFD is refused too, since it also marks text that was lost in decoding.
	if strings.ContainsRune(s, utf8.RuneError) {
		return "", problemNotUTF8
	}
	return s, nil
}

// kombuValue unwraps an object such as {"__type__": "decimal", "__value__": "1.5"}. Celery's kombu
// library uses this encoding for UUIDs, decimals, dates, times and bytes.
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

// kombuUUID converts a UUID that kombu has encoded as {"hex": "..."} to the standard form with
// hyphens.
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

// isInteger reports whether v is an integer in canonical form, without leading zeros, a fraction or
// an exponent. The digits are never converted to a number, so there is no size limit.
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
