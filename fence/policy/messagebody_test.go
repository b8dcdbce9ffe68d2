package policy

import (
	"encoding/binary"
	"encoding/json"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// byOrder returns a policy by which jobs, messages and documents name their target in the field order.
func byOrder(t *testing.T) *Policy {
	t.Helper()
	p, err := Parse([]byte(`version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch: {rules: [{database: results, identity: {target_id: "{doc.order}"}}]}
rabbit:
  rules: [{exchange: results, identity: {target_id: "{body.order}"}}]
  acks: [{queue: jobs, identity: {target_id: "{body.order}"}, acquire: on_delivery}]
`), ParseOptions{})
	require.NoError(t, err)
	return p
}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func TestKeyIsReadAsItsProducerHasWrittenIt(t *testing.T) {
	const uuid = "0a1b2c3d-0000-4000-8000-00000000abcd"
	const uuidObject = `{"__type__": "uuid", "__value__": {"hex": "0a1b2c3d00004000800000000000abcd"}}`
	p := byOrder(t)
	for what, c := range map[string]struct{ body, want string }{
		"Python's floats":         {`{"a": [NaN, Infinity, -Infinity], "order": 7}`, "7"},
		"a key with such a word":  {`{"a": "\\\"", "b": NaN, "order": "x-Infinity"}`, "x-infinity"},
		"a byte order mark":       {"\ufeff" + `{"order": 7}`, "7"},
		"UTF-16, little-endian":   {inUTF16(binary.LittleEndian, `{"order": 7}`), "7"},
		"UTF-16, big-endian":      {inUTF16(binary.BigEndian, `{"order": 7}`), "7"},
		"Latin-1 in other fields": {"{\"name\": \"M\xfcller\", \"order\": 7}", "7"},
		"a float":                 {`{"order": 7.0}`, "7"},
		"an exponent":             {`{"order": 1.2E+3}`, "1200"},
		"a UUID":                  {`{"order": ` + uuidObject + `}`, uuid},
		"a decimal":               {`{"order": {"__type__": "decimal", "__value__": "7"}}`, "7"},
		"a date":                  {`{"order": {"__value__": "2026-01-31", "__type__": "date"}}`, "2026-01-31"},
	} {
		job, err := p.ResolveAck(Delivery{Queue: "jobs", Body: []byte(c.body)})
		require.NoError(t, err, what)
		message, err := p.ResolvePublish(Publish{Exchange: "results", Body: []byte(c.body)})
		require.NoError(t, err, what)

		assert.Equal(t, c.want, job.Identity.TargetID, what)
		assert.Equal(t, c.want, message.Identity.TargetID, what)
	}
}

func TestAmbiguousValueIsNotAKey(t *testing.T) {
	p := byOrder(t)
	for _, value := range []string{
		`NaN`, `7.5`, `1e400`, `{"__type__": "uuid", "__value__": {"hex": "0a"}}`, `{"__type__": "set", "__value__": [7]}`,
		`{"__type__": "order", "__value__": {"hex": "0a1b2c3d00004000800000000000abcd"}}`, `{"__value__": 7}`,
	} {
		_, err := p.ResolveAck(Delivery{Queue: "jobs", Body: []byte(`{"order": ` + value + `}`)})

		assert.ErrorContains(t, err, "is neither a string nor an integer", value)
	}
}

func TestDocumentIsReadAsCouchDBReadsIt(t *testing.T) {
	p := byOrder(t)
	resolve := func(doc string) (Decision, error) {
		return p.ResolveDocument(DocumentWrite{Database: "results", ID: "x", Doc: []byte(doc)})
	}

	d, err := resolve(`{"order": 7.0}`)
	require.NoError(t, err)
	assert.Equal(t, "7", d.Identity.TargetID)

	for _, doc := range []string{`{"order": 7, "a": NaN}`, "\ufeff" + `{"order": 7}`} {
		_, err := resolve(doc)
		assert.ErrorContains(t, err, "cannot be read", doc)
	}
}

func TestOnlyAnExactWholeFloatIsAnInteger(t *testing.T) {
	assert.Equal(t, Value{Kind: Integer, Text: "-9007199254740991", float: true}, FloatValue(-maxExactFloat))
	for _, f := range []float64{maxExactFloat + 1, 0.5, math.NaN(), math.Inf(1)} {
		assert.Equal(t, Unusable, FloatValue(f).Kind, f)
	}
}

func TestPythonFloatsChangeNoString(t *testing.T) {
	const seeds, longest = 2000, 6
	parts := []string{"NaN", "Infinity", "-Infinity", `"`, `\`, " ", ","}
	for seed := range uint64(seeds) {
		r := rand.New(rand.NewPCG(seed, 0))
		var text strings.Builder
		for range r.IntN(longest) {
			text.WriteString(parts[r.IntN(len(parts))])
		}
		quoted, err := json.Marshal(text.String())
		require.NoError(t, err)

		got, isJSON := MessageJSON([]byte("[" + string(quoted) + "," + parts[r.IntN(len(pythonFloats))] + "]"))

		require.True(t, isJSON, "seed %d", seed)
		require.Equal(t, "["+string(quoted)+",null]", string(got), "seed %d", seed)
	}
}

func FuzzMessageJSON(f *testing.F) {
	for _, body := range []string{`[NaN, "\\"]`, "\ufeff7.0", inUTF16(binary.BigEndian, "[1]"), `{"__type__": "uuid", "__value__": {"hex": 1}}`} {
		f.Add([]byte(body))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		text, isJSON := MessageJSON(body)
		require.Equal(t, json.Valid(text), isJSON)
		if json.Valid(body) {
			require.Equal(t, body, text, "standard JSON is left alone")
		}
		if !isJSON {
			return
		}
		if key, isKey := KeyIn(text); !isKey {
			require.Empty(t, key)
		}
	})
}
