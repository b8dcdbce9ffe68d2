package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestDryRunOfRelockRefusesWhatRelockRefuses(t *testing.T) {
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	name := "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-")
	server := client.New(u, client.Options{})
	defer server.Close()
	couch := server.Kivik(client.ShortResponse)
	require.NoError(t, couch.CreateDB(t.Context(), name))
	defer func() { _ = couch.DestroyDB(t.Context(), name) }()
	_, err := couch.DB(name).Put(t.Context(), "a", map[string]any{})
	require.NoError(t, err)
	dir := t.TempDir()
	policyFile := filepath.Join(dir, "policy.yaml")
	require.NoError(t, os.WriteFile(policyFile, []byte("version: 2\ncouch: {rules: [{database: "+name+", identity: {target_id: x}}]}\n"), 0o600))
	env := []string{
		"FENCERIDER_VALKEY_URL=" + leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL"), "FENCERIDER_COUCHDB_URL=" + u.String(),
		"FENCERIDER_NAMESPACE=" + name, "FENCERIDER_REGISTRY=off", "FENCERIDER_POLICY_FILE=" + policyFile,
	}

	for refusal, env := range map[string][]string{
		"the namespace has no marker": env,
		"open audit file":             append(slices.Clone(env), "FENCERIDER_AUDIT_FILE="+filepath.Join(dir, "missing", "audit")),
	} {
		code, _, errs := exec(t, env, "relock", "--database", name, "--unstamped")
		require.Contains(t, errs, refusal)
		dryCode, _, errs := exec(t, env, "relock", "--database", name, "--unstamped", "--dry-run")
		assert.Contains(t, errs, refusal, "the dry run")
		assert.Equal(t, code, dryCode, refusal)
	}
}
