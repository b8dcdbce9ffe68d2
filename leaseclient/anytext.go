package leaseclient

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"unicode"
)

// The lengths of the two parts of a component from [ComponentOf]. Lock keys depend on both numbers, so they must never
// change.
const (
	readableBytes = 80
	hashBytes     = 16
)

// ComponentOf maps any text to a canonical component of an identity. A text that is a valid component is only normalized:
// it is trimmed, put into Unicode's form NFC and lower-cased, so "aBc" and "abc" are one component.
// Any other text becomes its words, joined by '-', and 128 bits of the SHA-256 of its exact bytes. The empty text stays
// empty.
func ComponentOf(text string) string {
	if valid, err := normalizeComponent(text); err == nil || text == "" {
		return valid
	}
	sum := sha256.Sum256([]byte(text))
	hash := hex.EncodeToString(sum[:hashBytes])
	if named, err := normalizeComponent(readablePrefix(text) + "-" + hash); err == nil {
		return named
	}
	return hash
}

// readablePrefix returns the first words of a text, joined by '-'. A single dot between two words is kept, as in a host name.
func readablePrefix(text string) string {
	var b strings.Builder
	gap := ""
	for _, r := range text {
		switch {
		case b.Len() >= readableBytes:
			return b.String()
		case unicode.IsLetter(r) || unicode.IsDigit(r):
			b.WriteString(gap)
			b.WriteRune(r)
			gap = ""
		case unicode.IsMark(r) || b.Len() == 0:
		case r == '.' && gap == "":
			gap = "."
		default:
			gap = "-"
		}
	}
	return b.String()
}

// ExpandTarget parses a target as users write it in flags, settings and requests: "{any:TEXT}" becomes [ComponentOf] TEXT.
// Every other value is returned unchanged. A valid component has no braces, so this form is unambiguous.
func ExpandTarget(target string) string {
	text, opened := strings.CutPrefix(target, "{any:")
	text, closed := strings.CutSuffix(text, "}")
	if !opened || !closed || text == "" {
		return target
	}
	return ComponentOf(text)
}

// NormalizeTyped is [Identity.Normalize] for an identity that a user has written. Its target may have the form of
// [ExpandTarget], and the error for an invalid target suggests that form.
func (id Identity) NormalizeTyped() (Identity, error) {
	id.TargetID = ExpandTarget(id.TargetID)
	if _, err := normalizeComponent(id.TargetID); err != nil && id.TargetID != "" {
		return Identity{}, &InvalidError{Field: "target_id", Reason: err.Error() + "; {any:TEXT} makes a target of any text"}
	}
	return id.Normalize()
}
