package policy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestYieldAfterIsATimeOfARuleThatAcquiresOnDelivery(t *testing.T) {
	parse := func(keys string) (*Policy, error) {
		const head = "version: 2\ndefaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}\n"
		return Parse([]byte(head+"rabbit: {acks: [{queue: jobs, identity: {target_id: x}, "+keys+"}]}"), ParseOptions{})
	}
	for keys, want := range map[string]time.Duration{
		"acquire: on_delivery":                     0,
		"acquire: on_delivery, yield_after: 1s":    time.Second,
		"acquire: on_delivery, yield_after: 1h30m": 90 * time.Minute,
		"acquire: on_delivery, yield_after: 24h":   24 * time.Hour,
	} {
		p, err := parse(keys)
		require.NoError(t, err, keys)
		d, err := p.ResolveAck(Delivery{Queue: "jobs"})
		require.NoError(t, err, keys)
		assert.Equal(t, want, d.YieldAfter, keys)
	}

	for _, value := range []string{"600", "0", "999ms", "-1m", "25h", "never", "[10m]", ""} {
		_, err := parse("acquire: on_delivery, yield_after: " + value)
		assert.ErrorContains(t, err, "must be off or a duration from 1s to 24h", value)
	}

	_, err := parse("yield_after: 10m")
	assert.ErrorContains(t, err, "can only be used in a rule with acquire: on_delivery")
}
