package policy

import (
	"encoding/json"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKeyInsideAText(t *testing.T) {
	for _, c := range []struct{ source, body, want string }{
		{"body.m.json().id", `{"m": "{\"id\": 7}"}`, "7"},
		{"body.m.json().1", `{"m": "\n [NaN, 7]"}`, "7"},
		{"body.json().id", `"{\"id\": 7}"`, "7"},
		{"body.m.json().id", `{"m": "{\"id\": 7"}`, "next"},
		{"body.m.json().id", `{"m": "{\"id\": 7, \"id\": 8}"}`, ""},
		{"body.before( )", `order-7 ship now`, "order-7"},
		{"body.before( )", `"order-7 ship"`, "order-7"},
		{"body.after( ).before( )", `ship order-7 now`, "order-7"},
		{"body.before( )", `order-7`, "next"},

		// These paths mean the same in every release.
		{"body.m.id", `{"m": "{\"id\": 7}"}`, "next"},
		{"body.m.before( )", `{"m": "order-7 ship"}`, "next"},
		{"body.json().before( )", `{"json()": {"before( )": 7}}`, "7"},
	} {
		got := keyOfJob(t, `["{`+c.source+`}", next]`, Delivery{Body: []byte(c.body)})

		assert.Equal(t, c.want, got, "%s of %s", c.source, c.body)
	}
}

func TestKeyIsFoundInAnyNestingOfStrings(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		body, path := "7", ""
		for range 1 + r.IntN(6) {
			if r.IntN(2) == 0 {
				body, path = `{"a": "\\\"", "b": `+body+`}`, ".b"+path
			} else {
				body, path = `["{", `+body+`]`, ".1"+path
			}
			if r.IntN(2) == 0 {
				quoted, err := json.Marshal(body)
				require.NoError(t, err)
				body, path = string(quoted), ".json()"+path
			}
		}

		require.Equal(t, "7", keyOfJob(t, `"{body`+path+`}"`, Delivery{Body: []byte(body)}), "seed %d", seed)
	}
}

func FuzzPathIntoAText(f *testing.F) {
	f.Add(`{"m": " [7.0]"}`, "m.json().0")
	f.Add(`a b`, "after( ).json()")
	f.Fuzz(func(t *testing.T, body, text string) {
		path, _ := parsePath(text)
		p := payload{raw: []byte(body), message: true}

		if key, err := p.valueAt(source{path: path, skipsFallback: true}); err == nil {
			same, err := p.valueAt(source{path: path})
			require.NoError(t, err)
			require.Equal(t, key, same)
		}
	})
}
