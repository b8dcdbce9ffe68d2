package runs

import (
	"bytes"
	"encoding/json"
	"hash/maphash"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// requireContentOfDecoder checks that the content of an object is the hash of its decoded fields without any white space.
func requireContentOfDecoder(t *testing.T, body []byte) {
	var object map[string]json.RawMessage
	if json.Unmarshal(body, &object) != nil || object == nil || len(object) > maxFields || len(body) > maxJSON {
		return
	}
	var want fingerprint
	for name, value := range object {
		var h maphash.Hash
		h.SetSeed(seed)
		maphash.WriteComparable(&h, name)
		_, _ = h.Write(bytes.Join(bytes.Fields(value), nil))
		want += fingerprint(h.Sum64())
	}
	require.Equal(t, want, FingerprintsOf(Message{Body: body}).content, "%q", body)
}

func TestContentIgnoresWhiteSpaceAndNothingElse(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	pieces := []string{"word", "!", " ", "\u0085", "\u00a0", "\u2003", "\u3000", "\u200b", "à", "\xc2", "\xa0", "\xe2\x80", `\"`, "\",\r\n\t\""}
	for range 200 {
		body := []byte(`{"a": ["`)
		for range r.IntN(1000) {
			body = append(body, pieces[r.IntN(len(pieces))]...)
		}
		body = append(body, `"]}`...)

		require.True(t, json.Valid(body))
		requireContentOfDecoder(t, body)
	}
}

func FuzzContent(f *testing.F) {
	f.Add([]byte("{\"a\": [1,\n\"b\u00a0\xff\"], \"\\u0061\": \"\u3000\\\\\"}"))
	f.Fuzz(requireContentOfDecoder)
}

func BenchmarkFingerprintsOf100KB(b *testing.B) {
	m := Message{Body: []byte(`{"_id":"a","posts":[` + strings.Repeat(`{"score": 1, "text": "`+strings.Repeat("some words of a post, ", 8)+`"}, `, 500) + `0]}`)}
	for b.Loop() {
		FingerprintsOf(m)
	}
}
