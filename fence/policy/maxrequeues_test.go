package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMaxRequeuesIsANumberOfARuleWithOwnLeases(t *testing.T) {
	parse := func(fields string) (*Policy, error) {
		const head = "version: 2\ndefaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}\n"
		return Parse([]byte(head+"rabbit: {acks: [{queue: jobs, "+fields+"}]}"), ParseOptions{})
	}
	for fields, want := range map[string]int{
		"key: id":                     0,
		"key: id, max_requeues: 1":    1,
		"key: id, max_requeues: 1000": 1000,
	} {
		p, err := parse(fields)
		require.NoError(t, err, fields)
		d, err := p.ResolveAck(Delivery{Queue: "jobs", Body: []byte(`{"id": 1}`)})
		require.NoError(t, err, fields)
		assert.Equal(t, want, d.MaxRequeues, fields)
		assert.Equal(t, want > 0, p.HasMaxRequeues("jobs"), fields)
		assert.Len(t, p.RulesWithMaxRequeues(), min(want, 1), fields)
	}

	for _, value := range []string{"0", "-1", "1001", "2.5", "off", "[3]", ""} {
		_, err := parse("key: id, max_requeues: " + value)
		assert.ErrorContains(t, err, "must be a whole number from 1 to 1000", value)
	}

	for _, name := range []string{"max_retries", "max_attempts"} {
		_, err := parse("key: id, " + name + ": 5")
		assert.ErrorContains(t, err, `did you mean "max_requeues"`, name)
	}

	for _, fields := range []string{"key: id, per_target: many", "identity: {target_id: x}", "fence: off"} {
		_, err := parse(fields + ", max_requeues: 3")
		assert.ErrorContains(t, err, "can only be used in a rule with acquire: on_delivery and per_target: one", fields)
	}
}
