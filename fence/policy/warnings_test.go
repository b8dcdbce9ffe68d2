package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSourceWithoutBracesGetsAWarning(t *testing.T) {
	for components, want := range map[string]string{
		`target_id: doc.target_id`:                       `line 3: rabbit.rules[0].identity.target_id: "doc.target_id" is a constant`,
		`target_id: "any:body.url"`:                      `"{any:body.url}"`,
		`target_id: routing_key`:                         `"{routing_key}"`,
		`target_id: ["{body.id}", in_hand]`:              `"{in_hand}"`,
		`target_id: "{body.id}", tenant_id: header.x-id`: `tenant_id: "header.x-id"`,
		`target_id: ["{body.id}", no-target]`:            "",
		`target_id: docs.example.com`:                    "",
		`target_id: "{body.id}", actor_name: queue`:      "",
		`target_id: "doc.{body.id}"`:                     "",
	} {
		p, err := Parse([]byte(withIdentity(components)), ParseOptions{})
		require.NoError(t, err, components)
		if want == "" {
			assert.Empty(t, p.Warnings(), components)
		} else if assert.Len(t, p.Warnings(), 1, components) {
			assert.Contains(t, p.Warnings()[0], want)
		}
	}
	p, err := Parse([]byte("version: 2\ndefaults: {target_id: doc._id}"), ParseOptions{})
	require.NoError(t, err)
	assert.Len(t, p.Warnings(), 1, "in defaults")
}

func TestWhenThatCannotMatchGetsAWarning(t *testing.T) {
	for _, c := range []struct{ wrong, warning, right string }{
		{`routing_key: "orders.#"`, "# is not a wildcard", `routing_key: "orders.*"`},
		{`body.urgent: true`, "booleans", `body.urgent: "true"`},
		{`header.version: [1, 2.0]`, "whole numbers", `header.version: [1, 2]`},
		{`type: "ship|pack"`, "a list", `type: [ship, pack]`},
		{`"routing_key[0]": a.b`, "contain a dot", `"routing_key[0]": a`},
		{`"body.args[0]": a`, "with dots", `body.args.0: a`},
		{`queue: mails`, `applies to queue "jobs*"`, `queue: jobs.eu`},
	} {
		warnings := func(when string) []string {
			p, err := Parse([]byte(`{version: 2, rabbit: {acks: [{queue: "jobs*", fence: off, when: {`+when+`}}]}}`), ParseOptions{})
			require.NoError(t, err, when)
			return p.Warnings()
		}

		require.Len(t, warnings(c.wrong), 1, c.wrong)
		assert.Contains(t, warnings(c.wrong)[0], c.warning)
		assert.Empty(t, warnings(c.right), c.right)
	}
}
