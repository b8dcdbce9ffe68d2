package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func parseJobRule(fields string) (*Policy, error) {
	return Parse([]byte(`
version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit: {acks: [{queue: jobs, identity: {target_id: fixed}, `+fields+`}]}`), ParseOptions{})
}

func TestLookPastIsOffByDefaultIfTheRuleLowersLookAhead(t *testing.T) {
	for fields, want := range map[string]int{
		"": DefaultLookPast, "look_ahead: 128": DefaultLookPast, "look_ahead: 31": 0, "look_past: 0": 0, "look_ahead: 2, look_past: 50000": 50_000,
	} {
		p, err := parseJobRule("acquire: on_delivery, " + fields)
		require.NoError(t, err, fields)
		d, err := p.ResolveAck(Delivery{Queue: "jobs"})
		require.NoError(t, err, fields)
		assert.Equal(t, want, d.LookPast, fields)
	}
}

func TestLookPastIsChecked(t *testing.T) {
	for _, value := range []string{"-1", "50001", "1.5", "many", "[1]"} {
		_, err := parseJobRule("acquire: on_delivery, look_past: " + value)
		assert.ErrorContains(t, err, "look_past: must be a whole number of jobs from 0 to 50000", value)
	}
	_, err := parseJobRule("look_past: 1")
	assert.ErrorContains(t, err, "can only be used in a rule with acquire: on_delivery")
}
