package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPolicyExplainShowsBorrowedLeasesAndDispatchIDs(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`version: 2
couch: {rules: [{database: db, key: id, adopt: {lease_id: "{doc.lease}", fencing_token: "{doc.token}"}}]}
rabbit:
  rules: [{exchange: x, key: id, adopt: {lease_id: "{body.lease}", fencing_token: "{body.token}"}}]
  acks: [{queue: jobs, key: id, execution_id: "{body.lease}", trace_id: "{body.absent}"}]
`), 0o600))
	explain := func(args ...string) string {
		const body = `{"id":"one","lease":"01K","token":7}`
		code, out, errs := exec(t, nil, append([]string{"policy", "explain", "--policy", file, "--body", body}, args...)...)
		require.Equal(t, exitOK, code, out+errs)
		return out
	}

	const borrows = "borrows:  01K with fencing token 7"
	assert.Contains(t, explain("--couch", "PUT /db/doc"), borrows)
	assert.Contains(t, explain("--publish", "x", "key"), borrows)
	assert.NotContains(t, explain("--couch", "DELETE /db/doc?rev=1-a"), "borrows")
	assert.Contains(t, explain("--delivery", "jobs"), "ids:      execution 01K, trace generated\n")
}

func TestPolicyExplainShowsRequiredLeaseIDHeader(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`version: 2
couch: {rules: [{database: db, key: id, unnamed: deny}, {database: other, key: id}]}
rabbit: {rules: [{exchange: x, key: id, unnamed: deny}]}
`), 0o600))
	explain := func(args ...string) string {
		code, out, errs := exec(t, nil, append([]string{"policy", "explain", "--policy", file, "--body", `{"id":"one"}`}, args...)...)
		require.Equal(t, exitOK, code, out+errs)
		return out
	}

	assert.Regexp(t, `unnamed:  deny in couch.rules\[0\]; .* Fencerider-Lease header\n`, explain("--couch", "PUT /db/doc"))
	assert.Regexp(t, `unnamed:  deny in rabbit.rules\[0\]; .* x-fencerider-lease header\n`, explain("--publish", "x", "key"))
	assert.NotContains(t, explain("--couch", "PUT /other/doc"), "unnamed")
}
