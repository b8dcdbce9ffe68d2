package manual

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestStartNamesAPolicyThatMissesTheFixedKey(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.write("policy.yaml", `version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a, workflow_name: billing}
couch: {rules: [{database: "*", identity: {target_id: feed}}]}`)
	const flags = " --target feed --policy policy.yaml -- true"

	x.start(x.production()+"fencerider exec --env-file fencerider.env"+flags).expectExit(0, "a different lease", "couch.rules[0]: workflow_name is")
	x.start(x.addresses()+"fencerider dev --observe"+flags).expectExit(0, "a different lease")
	x.start(x.addresses()+"fencerider dev"+flags).expectExit(0, "a different lease", `workflow_name is "billing"`, "--workflow")

	agreed := x.start(x.addresses() + "fencerider dev --workflow billing" + flags)
	agreed.expectExit(0)
	assert.NotContains(t, agreed.out.String(), "a different lease")
}
