package leaseclient

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Locks depend on these names.
func TestComponentOfIsStable(t *testing.T) {
	for text, words := range map[string]string{
		"https://Example.com/a?b=1": "https-example.com-a-b-1-", "192.0.2.0/24": "192.0.2.0-24-", "info@example.com": "info-example.com-",
		"*.example.com": "example.com-", "two words": "two-words-", "भारत": "भरत-", "a..b": "a-b-", "::": "", " ": "",
		strings.Repeat("a", 5000): strings.Repeat("a", 80) + "-",
	} {
		if got, want := ComponentOf(text), fmt.Sprintf("%s%.16x", words, sha256.Sum256([]byte(text))); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}

// checkComponentOf returns the component of a text, and whether the text had to be mapped.
func checkComponentOf(t *testing.T, text string) (string, bool) {
	t.Helper()
	got := ComponentOf(text)
	if n, err := normalizeComponent(got); text != "" && (err != nil || n != got) {
		t.Fatalf("%q becomes %q, which is not canonical: %v", text, got, err)
	}
	valid, err := normalizeComponent(text)
	if err == nil && got != valid {
		t.Fatalf("%q moves from the lock of %q to that of %q", text, valid, got)
	}
	return got, err != nil
}

func TestComponentOfIsValidAndWithoutCollisions(t *testing.T) {
	random, alphabet, seen := rand.New(rand.NewPCG(1, 2)), []rune("aA1.-_:/ *İßJ\u030c\u1100\u1161भा😀\x00"), map[string]string{}
	for range 20000 {
		runes := make([]rune, random.IntN(7))
		for i := range runes {
			runes[i] = alphabet[random.IntN(len(alphabet))]
		}
		text := string(runes)
		got, mapped := checkComponentOf(t, text)
		if other, ok := seen[got]; ok && mapped && other != text {
			t.Fatalf("%q and %q both become %q", text, other, got)
		}
		seen[got] = text
	}
}

func FuzzComponentOf(f *testing.F) {
	f.Add("https://example.com/\xff")
	f.Fuzz(func(t *testing.T, text string) { checkComponentOf(t, text) })
}

func TestTypedKeyAcceptsArbitraryTextOnlyInAnyForm(t *testing.T) {
	for typed, want := range map[string]string{"A": "a", "{any:A}": "a", "{any:a/{b}}": ComponentOf("a/{b}"), "a/b": "", "{any:}": "", "{any:a": ""} {
		id, err := Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: typed, ActorName: "a"}.NormalizeTyped()
		assert.Equal(t, want, id.TargetID, "%q: %v", typed, err)
		if want == "" {
			assert.Contains(t, fmt.Sprint(err), "{any:TEXT}", "%q: %q", typed, id.TargetID)
		}
	}
}

// Every build must give a key the same lock, whichever Unicode version its Go has. The digest is the
// result of v0.18.0, whose Go has Unicode 15.
func TestComponentOfIsStableForEveryCharacter(t *testing.T) {
	h := sha256.New()
	// The planes above U+3FFFF have no letters or digits.
	for r := range rune(0x40000) {
		_, _ = fmt.Fprintln(h, ComponentOf("a"+string(r)+"b"), ComponentOf(string(r)+"/x"))
	}
	assert.Equal(t, "44fff638f160d9a1f9d734d33c4995ace7ea78de978c653af8c15e64d58d1d91", fmt.Sprintf("%x", h.Sum(nil)))
}
