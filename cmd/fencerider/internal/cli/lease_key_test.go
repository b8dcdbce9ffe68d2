package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLookupOverTCPReadsThePolicyFile(t *testing.T) {
	r := startSidecar(t)
	file := filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`{version: 2, couch: {rules: [{database: a, identity: {target_id: "order-{doc.n}"}}]}}`), 0o600))
	code, _, errs := exec(t, r.local, "lease", "acquire", "--target", "order-7")
	require.Equal(t, exitOK, code, errs)
	lookUp := func(command, scope string) string {
		_, key := makeKey(t, r.remote, "reader", "--may", "targets:read", "--may", "audit:read", "--allow", scope)
		env := slices.Concat(r.remote, []string{"FENCERIDER_API_KEY=" + key, "FENCERIDER_POLICY_FILE=" + file})
		code, out, errs := exec(t, env, strings.Fields("lease "+command+" --tenant tenant-main --program program-a --namespace ns --actor actor --target 7")...)
		assert.Equal(t, exitOK, code, errs)
		return out
	}

	assert.Contains(t, lookUp("inspect", "*:*:*:*"), "ns/order-7")
	assert.Contains(t, lookUp("history", "*:*:*:ns/7"), "ENDED", "the API key does not cover the policy's target")
}
