package unicode15

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"unicode"

	"github.com/stretchr/testify/assert"
)

func TestOnlyLaterCharactersAreEscaped(t *testing.T) {
	assert.Equal(t, `PUT "é😀\U0001fae9\ua7cb\n"`, Sprintf("%s %q", "PUT", "é😀\U0001FAE9\uA7CB\n"))
}

// The digest is the result of strconv.Quote in Go 1.26, which has Unicode 15.
func TestEveryCharacterIsQuotedAsInUnicode15(t *testing.T) {
	h := sha256.New()
	for r := range rune(unicode.MaxRune + 1) {
		_, _ = fmt.Fprintln(h, Sprintf("%q", `\`+string(r)+"\xff"))
	}
	assert.Equal(t, "a5bda1220dbf9c4f6771f33c5bb89173f48b66e4c52ff34f218f39daddbb766e", fmt.Sprintf("%x", h.Sum(nil)))
}
