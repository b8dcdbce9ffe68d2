package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestLeaseIDRequirementIsRefusedWhereUnenforceable(t *testing.T) {
	t.Parallel()
	for file, problem := range map[string]string{
		`couch: {rules: [{database: x, key: id, unnamed: pass}]}`:                                "couch.rules[0].unnamed: must be allow or deny",
		`couch: {rules: [{database: x, fence: off, unnamed: deny}]}`:                             "can't be used with fence: off",
		`rabbit: {rules: [{exchange: x, fence: off, unnamed: allow}]}`:                           "can't be used with fence: off",
		`rabbit: {rules: [{exchange: x, lease: in_hand, unidentified: pass, unnamed: deny}]}`:    "through unfenced while the worker has no job",
		`rabbit: {acks: [{queue: x, key: id, unnamed: deny}]}`:                                   `unknown field "unnamed"`,
		"couch: {rules: [{database: x, key: id, unnamed: deny}]}\nunleased_writes: pass":         "couch.rules[0].unnamed: can't be deny together with unleased_writes: pass",
		"unleased_writes: pass\nrabbit: {rules: [{exchange: x, lease: in_hand, unnamed: Deny}]}": "rabbit.rules[0].unnamed: can't be deny together with unleased_writes: pass",
	} {
		_, err := Parse([]byte("version: 2\n"+file), ParseOptions{})

		assert.ErrorContains(t, err, problem, file)
	}
}

func TestAnyRoutingKeyCanRequireLeaseID(t *testing.T) {
	t.Parallel()
	p, err := Parse([]byte(`version: 2
rabbit:
  rules:
    - {exchange: x, routing_key: lax, key: id, unnamed: allow}
    - {exchange: x, routing_key: strict, key: id, unnamed: deny}
    - {exchange: x, routing_key: optional, key: id, unnamed: deny, unidentified: pass}
    - {exchange: x, routing_key: open, fence: off}`), ParseOptions{})
	require.NoError(t, err)

	for _, c := range []struct {
		keys       []string
		body, rule string
	}{
		{[]string{"lax"}, `{"id":1}`, ""},
		{[]string{"open"}, `{"id":1}`, ""},
		{[]string{"strict"}, `{"id":1}`, "rabbit.rules[1]"},
		{[]string{"strict"}, `{}`, "rabbit.rules[1]"},
		{[]string{"lax", "strict"}, `{"id":1}`, "rabbit.rules[1]"},
		{[]string{"open", "strict"}, `{"id":1}`, "rabbit.rules[1]"},
		{[]string{"unmatched", "strict"}, `{"id":1}`, "rabbit.rules[1]"},
		{[]string{"optional"}, `{"id":1}`, "rabbit.rules[2]"},
		{[]string{"optional"}, `{}`, ""},
	} {
		d, _ := p.ResolvePublish(Publish{Exchange: "x", RoutingKey: c.keys[0], MoreKeys: c.keys[1:], Body: []byte(c.body)})

		assert.Equal(t, c.rule, d.LeaseIDRequiredBy, "%v %s", c.keys, c.body)
	}
}

func TestProbeDoesNotMarkRuleAsMatched(t *testing.T) {
	t.Parallel()
	p, err := Parse([]byte(`{version: 2, rabbit: {rules: [{exchange: x, key: id}]}}`), ParseOptions{})
	require.NoError(t, err)

	for _, probe := range []bool{true, false} {
		_, err := p.ResolvePublish(Publish{Exchange: "x", Body: []byte(`{"id":1}`), Probe: probe})

		require.NoError(t, err)
		assert.Equal(t, probe, p.neverMatched("rabbit.rules[0]") != "")
	}
}

func TestAdviceNeverConflictsWithLeaseIDRequirement(t *testing.T) {
	t.Parallel()
	for line, advised := range map[string]bool{"unnamed: allow": true, "unnamed: deny": false} {
		p, err := Parse([]byte(`{version: 2, couch: {rules: [{database: a, key: id, `+line+`}, {database: b, key: id}]}}`), ParseOptions{})
		require.NoError(t, err)
		d, err := p.ResolveDocument(DocumentWrite{Database: "b", ID: "x", Doc: []byte(`{"id":1}`)})
		require.NoError(t, err)

		hint := p.Hint(d, &leaseclient.Error{Code: leaseclient.CodeLost}, WorkerJobs{Unleased: true}, true)

		assert.Equal(t, advised, strings.Contains(hint.String(), unleasedKey), hint)
	}
}
