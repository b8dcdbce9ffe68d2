package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

const onlyTarget = `rabbit: {acks: [{queue: q, identity: {target_id: "{body.id}"}, acquire: on_delivery}]}` + "\n"

func TestPolicyMayNameOnlyTheKey(t *testing.T) {
	for _, head := range []string{"version: 1\n", "version: 2\n", "version: 2\ndefaults: {}\n", "version: 2\ndefaults: {target_id: y}\n"} {
		p, err := Parse([]byte(head+onlyTarget), ParseOptions{})
		require.NoError(t, err, head)

		d, err := p.ResolveAck(Delivery{Queue: "q", Body: []byte(`{"id":"x"}`)})
		require.NoError(t, err, head)
		assert.Equal(t, `["default","default","default","x","default","default","default"]`, d.Identity.Canonical(), head)
		assert.Equal(t, p.Complete(leaseclient.Identity{TargetID: "x"}), d.Identity, "commands and suggestions name the same lock")
	}
}

func TestPolicyThatNamesSomeComponentsNeedsTheOthers(t *testing.T) {
	const whole = "identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}"
	for text, want := range map[string]string{
		onlyTarget + "defaults: {tenant_id: t}":                       "program_id is missing; it is required because the policy sets tenant_id",
		onlyTarget + "defaults: {workflow_name: w}":                   "tenant_id is missing",
		onlyTarget + "couch: {rules: [{database: d, " + whole + "}]}": "actor_name is missing",

		"rabbit: {acks: [{queue: q, identity: {target_id: x}}, {queue: r, " + whole + "}]}": "tenant_id is missing",
		"rabbit: {acks: [{queue: q, identity: {}}]}":                                        "target_id is missing",
	} {
		_, err := Parse([]byte("version: 2\n"+text), ParseOptions{})
		assert.ErrorContains(t, err, want, text)
	}
}
