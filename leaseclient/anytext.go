package leaseclient

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"unicode"

	"github.com/starintel/fencerider/leaseclient/unicode15"
)

// These constants set the lengths of the readable prefix and of the hash that [ComponentOf]
// generates. Lock keys depend on both numbers, so they must never change.
const (
	readableBytes = 80
	hashBytes     = 16
)

// ComponentOf converts arbitrary text, such as a URL, to a canonical component of an [Identity].
//
// Text that is already a valid component is only normalized: it is trimmed, converted to Unicode
// NFC and lowercased, so "aBc" and "abc" give the same result. For any other text, the result is
// its first words joined by '-', followed by 128 bits of the SHA-256 of its exact bytes. The empty
// string is returned unchanged.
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

// readablePrefix returns the first words of text, joined by '-'. A single dot between two words is
// preserved, so that host names remain readable.
func readablePrefix(text string) string {
	var b strings.Builder
	gap := ""
	for _, r := range text {
		if unicode15.Lacks(r) {
			r = unicode.ReplacementChar
		}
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

// ExpandTarget parses a key that a user entered in a flag, setting or request. For a value of the
// form "{any:TEXT}", it returns the result of [ComponentOf] for TEXT. Any other value is returned
// unchanged. The form is unambiguous because a valid component can't contain braces.
func ExpandTarget(target string) string {
	text, opened := strings.CutPrefix(target, "{any:")
	text, closed := strings.CutSuffix(text, "}")
	if !opened || !closed || text == "" {
		return target
	}
	return ComponentOf(text)
}

// NormalizeTyped is like [Identity.Normalize], but for an identity that a user entered. TargetID
// may use the "{any:TEXT}" form (see [ExpandTarget]), and the error for an invalid TargetID
// suggests that form.
func (id Identity) NormalizeTyped() (Identity, error) {
	id.TargetID = ExpandTarget(id.TargetID)
	if _, err := normalizeComponent(id.TargetID); err != nil && id.TargetID != "" {
		return Identity{}, &InvalidError{Field: "target_id", Reason: err.Error() + "; to use arbitrary text as a key, write it as {any:TEXT}"}
	}
	return id.Normalize()
}
