package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

func TestPolicyExplainShowsWhatAKeyStandsFor(t *testing.T) {
	p, err := policy.Parse([]byte("version: 2\nrabbit: {acks: [{queue: jobs, key: order_id, yield_after: 1h}]}"), policy.ParseOptions{})
	require.NoError(t, err)
	const want = `key:      shorthand for acquire: on_delivery, identity: {target_id: ["{any:body.order_id}", "{any:body.1.order_id}"]}, retry_and_reply: with_job` + "\n"

	for _, body := range []string{`{"order_id": 7}`, `{}`} {
		var out strings.Builder

		require.NoError(t, explainDelivery(&out, p, policy.Delivery{Queue: "jobs", Body: []byte(body)}, func(leaseclient.Identity) string { return "" }))

		assert.Contains(t, out.String(), want)
	}
}

func TestPolicyExplainFindsAKeyByPosition(t *testing.T) {
	p, err := policy.Parse([]byte("version: 2\nrabbit: {acks: [{queue: jobs, key: order_id}]}"), policy.ParseOptions{})
	require.NoError(t, err)
	explained := func(body string, flags ...string) string {
		header, err := parseHeaderFlags(flags)
		require.NoError(t, err)
		job := policy.Delivery{Queue: "jobs", Body: []byte(body), Header: messageHeaders(header)}
		var out strings.Builder
		require.NoError(t, explainDelivery(&out, p, job, func(leaseclient.Identity) string { return "" }))
		return out.String()
	}

	assert.Equal(t, explained(`[[1], {"order_id": 7}, {}]`), explained(`[[1, 7], {}, {}]`, "fencerider-parameters=amount,order_id"))
}

func TestPolicyExplainTakesTheProperties(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	const text = `{version: 2, rabbit: {acks: [{queue: jobs, acquire: on_delivery, identity: {target_id: "{app_id}:{correlation_id}:{message_id}"}}]}}`
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	var out strings.Builder
	cmd := explainCommand(nil)
	cmd.SetOut(&out)
	cmd.SetArgs([]string{"--policy", file, "--delivery", "jobs", "--app-id", "a", "--correlation-id", "c", "--message-id", "m"})

	require.NoError(t, cmd.Execute())

	assert.Contains(t, out.String(), `"a:c:m"`)
}
