package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// keyOfJob returns the target that some alternatives give a job; empty for none.
func keyOfJob(t *testing.T, alternatives string, job Delivery) string {
	t.Helper()
	rule := `{queue: "*", acquire: on_delivery, identity: {target_id: ` + alternatives + `}}`
	p, err := Parse([]byte("version: 2\nrabbit: {acks: ["+rule+"]}"), ParseOptions{})
	require.NoError(t, err)
	d, _ := p.ResolveAck(job)
	return d.Identity.TargetID
}

func TestAmountOrDateIsOnlyAFallbackKey(t *testing.T) {
	const places = `["{body.0}", "{body.1}", constant]`
	for body, want := range map[string]string{
		`[19.99, 7]`:  "7",
		`[20.0, 7]`:   "7",
		`[2e1, "a"]`:  "a",
		`[20, 7]`:     "20",
		`[20.0]`:      "20",
		`[20.0, ""]`:  "20",
		`[20.0, 7.0]`: "20",
		`[19.99]`:     "constant",

		`[{"__type__": "decimal", "__value__": "19.99"}, 7]`:   "7",
		`[{"__type__": "date", "__value__": "2030-01-02"}, 7]`: "7",
		`[{"__type__": "date", "__value__": "2030-01-02"}]`:    "2030-01-02",
		`[{"__type__": "uuid", "__value__": "0a1b"}, 7]`:       "0a1b",
	} {
		assert.Equal(t, want, keyOfJob(t, places, Delivery{Body: []byte(body)}), body)
	}
}

func TestFloatInHeaderIsOnlyAFallbackKey(t *testing.T) {
	const places = `["{header.amount}", "{body.0}"]`
	amount := func(string) Value { return FloatValue(20) }

	assert.Equal(t, "7", keyOfJob(t, places, Delivery{Header: amount, Body: []byte(`[7]`)}))
	assert.Equal(t, "20", keyOfJob(t, places, Delivery{Header: amount, Body: []byte(`[]`)}))
}
