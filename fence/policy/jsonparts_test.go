package policy

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// requirePartsOfDecoder compares the parts of an object or array with those of encoding/json. Other texts must only not panic.
func requirePartsOfDecoder(t *testing.T, text []byte) {
	fields, elements := maps.Collect(Fields(text)), []json.RawMessage{}
	for part := range jsonParts(text) {
		elements = append(elements, part)
	}
	var object map[string]json.RawMessage
	if json.Unmarshal(text, &object) == nil && object != nil {
		require.Equal(t, object, fields, "%q", text)
	}
	var array []json.RawMessage
	if json.Unmarshal(text, &array) == nil && array != nil {
		require.Equal(t, array, elements, "%q", text)
	}
}

// trickyJSON returns a value whose strings look like structure.
func trickyJSON(r *rand.Rand, depth int) string {
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	spaced := func(text string) string { return pick("", " ", "\r\n\t") + text + pick("", " ") }
	quoted := func() string { return pick(`""`, `"a"`, `"\u0061"`, `"\\"`, `"\"}"`, `"\\\","`, `"]:[{"`, "\"\xff\"") }
	if depth == 0 {
		return spaced(pick(quoted(), quoted(), "null", "-1.5e3"))
	}
	brackets, parts := pick("{}", "[]"), make([]string, r.IntN(4))
	for i := range parts {
		if parts[i] = trickyJSON(r, r.IntN(depth)); brackets == "{}" {
			parts[i] = spaced(quoted()) + ":" + parts[i]
		}
	}
	return spaced(brackets[:1] + spaced(strings.Join(parts, ",")) + brackets[1:])
}

func TestPartsOfJSONAreThoseOfADecoder(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2_000 {
		text := []byte(trickyJSON(r, 4))
		require.True(t, json.Valid(text), "%q", text)
		requirePartsOfDecoder(t, text)
	}
}

func FuzzPartsOfJSON(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 8 {
		f.Add([]byte(trickyJSON(r, 3)))
	}
	f.Add([]byte(`{"a\`))
	f.Fuzz(requirePartsOfDecoder)
}

// requireValidityOfDecoder compares the validation of a message and of a document with that of encoding/json.
func requireValidityOfDecoder(t *testing.T, text []byte) {
	require.Equal(t, json.Valid(text), validJSON(text), "%.200q", text)
	document := payload{raw: text}
	document.check()
	require.Equal(t, json.Valid(text) && utf8.Valid(text), document.valid, "%.200q", text)
}

func TestValidityIsThatOfADecoder(t *testing.T) {
	for _, depth := range []int{4096, 4097, 10_000, 10_001} {
		requireValidityOfDecoder(t, []byte(strings.Repeat("[", depth)+strings.Repeat("]", depth)))
	}
	requireValidityOfDecoder(t, []byte(strings.Repeat("1", 5000)))

	r := rand.New(rand.NewPCG(1, 2))
	for range 2_000 {
		text := []byte(trickyJSON(r, 3))
		requireValidityOfDecoder(t, text)
		text[r.IntN(len(text))] = byte(r.Uint32())
		requireValidityOfDecoder(t, text)
	}
}

func FuzzValidityOfJSON(f *testing.F) {
	for _, text := range []string{``, `{"a":[1e999,-0.1,true]}`, `"\ud800"`, `"\ud83d\ude00"`, "\"\xff\"", "\u00a0{}", "{}\x00"} {
		f.Add([]byte(text))
	}
	f.Fuzz(requireValidityOfDecoder)
}
