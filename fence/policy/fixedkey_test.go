package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestRulesThatMissTheFixedKeyAreNamed(t *testing.T) {
	const fitting = `}, {database: b, identity: {target_id: feed}`
	for _, c := range []struct{ rule, reason string }{
		{rule: `identity: {target_id: Feed}`},
		{rule: `identity: {target_id: "{any:doc.k}", workflow_name: "{database}"}`},
		{rule: `identity: {target_id: ["a-{doc.k}", feed]}`},
		{rule: `identity: {target_id: other}` + fitting},
		{rule: `fence: off`},
		{rule: `identity: {target_id: feed, workflow_name: w}`, reason: `workflow_name is "w" in the rule, but "default"`},
		{rule: `identity: {target_id: feed, actor_name: b}` + fitting, reason: "couch.rules[0]: actor_name"},
		{rule: `identity: {target_id: feed, workflow_name: w}, acquire: on_write`, reason: "workflow_name"},
		{rule: `identity: {target_id: other}`, reason: `target_id is "other"`},
		{rule: `identity: {target_id: "order:{any:doc.k}"}`, reason: "target_id can never equal"},
		{rule: `identity: {target_id: "{sha256:doc.k}"}`, reason: "target_id can never equal"},
	} {
		p, err := Parse([]byte(`version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch: {rules: [{database: a, `+c.rule+`}]}`), ParseOptions{})
		require.NoError(t, err)

		reason := p.MismatchWith(p.Complete(leaseclient.Identity{TargetID: "feed"}))

		assert.Contains(t, reason, c.reason)
		assert.Equal(t, c.reason == "", reason == "", c.rule)
	}
}
