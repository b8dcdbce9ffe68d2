package policy

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestStampPathOfAPolicy(t *testing.T) {
	for _, tc := range []struct {
		version, stamp string
		want           StampPath
		text, encoded  string
	}{
		{"1", `fence`, "fence", `fence`, `"fence"`},
		{"2", `fence`, "fence", `fence`, `"fence"`},
		{"1", `a.b`, "a.b", `["a.b"]`, `"a.b"`},
		{"1", `.`, ".", `["."]`, `"."`},
		{"2", `a.b`, NewStampPath("a", "b"), `a.b`, `["a","b"]`},
		{"1", `[a, b]`, NewStampPath("a", "b"), `a.b`, `["a","b"]`},
		{"2", `[a.b]`, "a.b", `["a.b"]`, `"a.b"`},
		{"2", `[a, b.c, _d]`, NewStampPath("a", "b.c", "_d"), `["a","b.c","_d"]`, `["a","b.c","_d"]`},
	} {
		p, err := Parse([]byte("version: "+tc.version+"\ncouch: {stamp: "+tc.stamp+"}\n"), ParseOptions{})
		if err != nil {
			t.Errorf("%s in version %s: %v", tc.stamp, tc.version, err)
			continue
		}
		got := p.StampPath()
		b, err := json.Marshal(got)
		if got != tc.want || got.String() != tc.text || err != nil || string(b) != tc.encoded {
			t.Errorf("%s in version %s is %q, %s, %s", tc.stamp, tc.version, string(got), got, b)
		}
		var back StampPath
		if err := json.Unmarshal(b, &back); err != nil || back != got {
			t.Errorf("%s becomes %q: %v", b, string(back), err)
		}
	}
	for _, stamp := range []string{`''`, `_a`, `_a.b`, `a..b`, `.a`, `a.`, `[]`, `[a, '']`, `[_a, b]`, `[[a]]`, `{a: b}`, `a.b.c.d.e.f.g.h.i`, strings.Repeat("a", 300)} {
		_, err := Parse([]byte("version: 2\ncouch: {stamp: "+stamp+"}\n"), ParseOptions{})
		assert.ErrorContains(t, err, "couch.stamp", stamp)
	}
}

func TestDotInStampNameIsReported(t *testing.T) {
	for stamp, want := range map[string][]string{
		"fence": nil, "[a, b]": nil,
		"a.b":  {`couch.stamp: a.b would be a nested path instead of a single field name; write ["a.b"] to keep the current field`},
		"a..b": {`the file would be invalid: line 2: couch.stamp: must be a field name or path without empty segments`},
	} {
		got, err := Changes([]byte("version: 1\ncouch: {stamp: "+stamp+"}\n"), ParseOptions{})
		if assert.NoError(t, err, stamp) {
			assert.True(t, slices.Equal(got, want), "got %v, want %v: %s", got, want, stamp)
		}
	}
}
