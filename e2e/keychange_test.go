package e2e

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func policyWithKey(key string) string {
	return fmt.Sprintf("version: 2\nrabbit:\n  acks:\n    - queue: '*'\n      key: %s\n", key)
}

func TestReloadRefusesToChangeTheKeyOfJobs(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	front := ca.Issue("front")
	s := harness.StartWithPolicy(t, policyWithKey("acount_id"),
		"FENCERIDER_COUCH_LISTEN_CERT_FILE="+front.CertFile, "FENCERIDER_COUCH_LISTEN_KEY_FILE="+front.KeyFile)
	w := s.World
	_, jobs := harness.StartConsumer(s, w.Queue, 4)
	send := func() {
		require.NoError(t, w.Channel.Publish("", w.Queue, false, false, amqp091.Publishing{Body: []byte(`{"account_id":"big","order_id":"seven"}`)}))
	}
	// runJob runs a job, which must hold the lease on key, or no lease if key is empty.
	runJob := func(key string) {
		t.Helper()
		send()
		job := harness.AwaitJob(w, jobs)
		require.Equal(t, key != "", job.Headers["x-fencerider-job-lease"] != nil)
		require.True(t, harness.StatusHas(s, key))
		require.NoError(t, job.Ack(false))
	}
	reload := func(command, text string, wantCode int) string {
		t.Helper()
		harness.MustWrite(t, w.Policy, text)
		code, out := harness.RunSocketCommand(s, command)
		require.Equal(t, wantCode, code, out)
		return out
	}

	// A key that was never found can be corrected.
	runJob("")
	assert.NotContains(t, reload("reload", policyWithKey("account_id"), 0), "warning")
	runJob("big")

	// The jobs are remembered across a harmless reload, and a refusal holds up no certificate.
	reload("reload", policyWithKey("account_id")+"      yield_after: 1h\n", 0)
	ca.Issue("front")
	out := reload("reload", policyWithKey("acount_id"), 2)
	assert.Contains(t, out, "from `key: account_id` in rabbit.acks[0] to `key: acount_id`")
	assert.Contains(t, out, "--allow-key-change")
	assert.Contains(t, out, "CouchDB: reloaded\n  the content has changed")
	assert.NotContains(t, out, "recover")
	reload("reload", policyWithKey("acount_id"), 2)

	s.Signal(syscall.SIGHUP)
	leasetest.Eventually(t, "the signal's reload has failed", func() bool { return s.Metric(`fencerider_reloads_total{result="failed"}`) == 3 })

	// The flag doesn't admit pasted text.
	assert.Contains(t, reload("reload --allow-key-change", policyWithKey("“account_id”"), 2), "line 5: column 12 has the typographic quote “")

	// Two jobs for one account still run one after the other.
	send()
	send()
	first := harness.AwaitJob(w, jobs)
	harness.WaitForCommandOutput(s, "status", "an earlier job for")
	require.NoError(t, first.Ack(false))
	require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))

	out = reload("reload --allow-key-change", policyWithKey("order_id"), 0)
	assert.Contains(t, out, "can overlap")
	assert.Contains(t, out, "recover --next-epoch")
	assert.NotContains(t, reload("reload", policyWithKey("order_id"), 0), "warning")
	runJob("seven")
	reload("reload", policyWithKey("account_id"), 2)
}

func TestObserveModeReloadsAnyKey(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, policyWithKey("account_id"), "FENCERIDER_MODE=observe")
	harness.TakeFromNewQueue(t, s, "-jobs", `{"account_id":"big"}`)

	harness.MustWrite(t, s.World.Policy, policyWithKey("order_id"))
	code, out := harness.RunSocketCommand(s, "reload")

	assert.Zero(t, code, out)
}
