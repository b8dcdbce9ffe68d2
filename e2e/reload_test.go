package e2e

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestReloadSaysWhetherAFileHasChanged(t *testing.T) {
	t.Parallel()
	const policy, certificate = "policy: reloaded\n  ", "RabbitMQ: reloaded\n  "
	const changed, same = "the content has changed", "the content has not changed"
	ca := leasetest.NewAuthority(t)
	front := ca.Issue("front")
	s := startWithPolicy(t, keyedPolicy, "FENCERIDER_AMQP_LISTEN_CERT_FILE="+front.CertFile, "FENCERIDER_AMQP_LISTEN_KEY_FILE="+front.KeyFile)
	reload := func(wantCode int) string {
		code, out := runSocketCommand(s, "reload")
		require.Equal(t, wantCode, code, out)
		return out
	}

	harness.MustWrite(t, s.World.Policy, hintedPolicy)
	out := reload(0)
	assert.Contains(t, out, policy+changed)
	assert.Contains(t, out, certificate+same)

	ca.Issue("front")
	out = reload(0)
	assert.Contains(t, out, policy+same)
	assert.Contains(t, out, certificate+changed)

	harness.MustWrite(t, s.World.Policy, "a mistake")
	reload(2)
	harness.MustWrite(t, s.World.Policy, hintedPolicy)
	assert.Contains(t, reload(0), policy+same, "the file is compared with the policy in force")
}
