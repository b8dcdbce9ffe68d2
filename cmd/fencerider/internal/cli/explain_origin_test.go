package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestPolicyExplainShowsOrigins(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`version: 2
rabbit: {acks: [{queue: results, key: id}, {queue: batches, key: id, per_target: many}]}
couch: {rules: [{database: results, key: id, origin: ordered}, {database: others, key: id}]}`), 0o600))
	explained := func(args ...string) string {
		code, out, errs := exec(t, nil, append([]string{"policy", "explain", "--policy", file, "--body", `{"id":"a"}`}, args...)...)
		require.Equal(t, exitOK, code, "%s %s", out, errs)
		return out
	}
	stamped := func(lock string) string {
		return explained("--delivery", "results", "--header", "x-fence-fencing-token=5", "--header", "x-fence-lock-key="+lock)
	}
	_, rest, _ := strings.Cut(explained("--delivery", "results"), "lock key: ")
	own, _, _ := strings.Cut(rest, "\n")
	other := leaseclient.Identity{TargetID: "other"}.LockKey()

	assert.Contains(t, explained("--couch", "PUT /results/a"), "origin:   ordered;")
	assert.NotContains(t, explained("--couch", "PUT /others/a"), "origin:")
	assert.Contains(t, stamped(other), "origin:   token 5 of "+other+"\n")
	assert.Contains(t, stamped(own), "a different actor_name")
	assert.Contains(t, stamped(""), "stamp: full")
	assert.Contains(t, explained("--delivery", "results"), "origin:   none: the message has no valid stamp")
	assert.Contains(t, explained("--delivery", "batches"), "per_target: one")
}
