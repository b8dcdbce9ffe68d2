package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestChangeOfAJobsLockGetsAWarning(t *testing.T) {
	const (
		defaults = `defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}`
		byOrder  = `{queue: "jobs*", identity: {target_id: "{body.order}"}, acquire: on_delivery}`
		urgent   = `{queue: jobs.urgent, identity: {target_id: "{body.customer}"}, acquire: on_delivery}`
		refunds  = `{queue: "jobs*", when: {type: refund}, identity: {target_id: "{body.payment}"}, acquire: on_delivery}`
	)
	withRules := func(rules string) *Policy {
		p, err := Parse([]byte("version: 2\n"+defaults+"\nrabbit: {acks: ["+rules+"]}"), ParseOptions{})
		require.NoError(t, err, rules)
		return p
	}
	for name, tc := range map[string]struct{ before, after, want string }{
		"nothing changes": {urgent + ", " + byOrder, urgent + ", " + byOrder, ""},
		"another queue":   {byOrder, byOrder + `, {queue: mails, identity: {target_id: "{body.to}"}, acquire: on_delivery}`, ""},
		"another option":  {byOrder, `{queue: "jobs*", identity: {target_id: "{body.order}"}, acquire: on_delivery, per_target: many}`, ""},
		"a workflow": {
			byOrder, `{queue: "jobs*", identity: {target_id: "{body.order}", workflow_name: packing}, acquire: on_delivery}`,
			`queue "jobs*" now use different locks because workflow_name changed`,
		},
		"a queue gets its own rule":  {byOrder, urgent + ", " + byOrder, `queue "jobs.urgent" now use different locks because target_id`},
		"a kind gets its own rule":   {byOrder, refunds + ", " + byOrder, `queue "jobs*" now use different locks because target_id`},
		"a kind keeps its own rule":  {refunds + ", " + byOrder, refunds + ", " + byOrder, ""},
		"a queue loses its own rule": {urgent + ", " + byOrder, byOrder, `queue "jobs.urgent" now use different locks because target_id`},
	} {
		warnings := withRules(tc.after).ChangedLocks(withRules(tc.before))
		if tc.want == "" {
			assert.Empty(t, warnings, name)
		} else if assert.Len(t, warnings, 1, name) {
			assert.Contains(t, warnings[0], tc.want, name)
		}
	}
}
