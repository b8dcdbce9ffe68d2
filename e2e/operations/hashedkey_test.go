package operations

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestCommandsFindAHashedKeyByItsOriginalValue(t *testing.T) {
	t.Parallel()
	const key = "Example.org"
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, actor_name: actor, target_namespace: ns}
rabbit: {acks: [{queue: "*", identity: {target_id: "host-{sha256:body}"}, acquire: on_delivery}]}`)
	w.Settings = []string{"FENCERIDER_AUDIT_FILE=" + filepath.Join(t.TempDir(), "audit.log"), "FENCERIDER_TTL_DEFAULT=1m"}
	s := w.Start("guarded", w.Settings...)
	s.WaitReady()
	jobs, err := s.Worker().Channel.Consume(w.Queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	target := fmt.Sprintf("host-%x", sha256.Sum256([]byte(key)))

	for ended := range 2 {
		require.NoError(t, w.Channel.Publish("", w.Queue, false, false, amqp091.Publishing{Body: []byte(key)}))
		job := harness.Receive(t, "a job", jobs)
		harness.WaitForCommandOutput(s, "lease inspect --target "+key, target)
		harness.WaitForCommandOutput(s, "lease list --namespace ns --target "+key, target)
		require.NoError(t, job.Ack(false))
		harness.WaitForCommandOutput(s, "lease history --target "+key, fmt.Sprint("released ", ended+1))
	}

	_, cursor, _ := strings.Cut(harness.WaitForCommandOutput(s, "lease history --limit 1 --target "+key, "next page: "), "next page: ")
	harness.WaitForCommandOutput(s, "lease history --target "+key+" "+cursor, "released 1")
	harness.WaitForCommandOutput(s, "audit search --target "+key, target)
	assert.NotContains(t, harness.WaitForCommandOutput(s, "lease history --target other.org", "ENDED"), "released")

	s.Stop()
	_, out := harness.ExitCode(w.Command([]string{"FENCERIDER_POLICY_FILE=" + w.Policy}, "audit", "search", "--target", key))
	assert.Contains(t, out, target, "by the policy file alone")
}
