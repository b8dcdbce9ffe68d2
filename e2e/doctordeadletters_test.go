package e2e

import (
	"path/filepath"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestDoctorCountsDeadLettersWithoutTheManagementAPI(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	dead, policy := w.Queue+".dead", filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, policy, "{version: 2, rabbit: {acks: [{queue: "+w.Queue+", key: id}]}}")
	check, settings := "rabbitmq: dead letters in "+dead, []string{"FENCERIDER_POLICY_FILE=" + policy}

	by, _ := doctor(w, settings)
	assert.NotContains(t, by, check, "without a queue of dead letters")
	is(t, by, "rabbitmq: rights", "ok", "", "")

	_, err := w.Channel.QueueDeclare(dead, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(dead, false, false, false) })
	for range 2 {
		require.NoError(t, w.Channel.Publish("", dead, false, false, amqp091.Publishing{}))
	}
	leasetest.Eventually(t, "the queue has both", func() bool {
		q, err := w.Channel.QueueDeclarePassive(dead, true, false, false, false, nil)
		return err == nil && q.Messages == 2
	})

	by, _ = doctor(w, settings)
	is(t, by, check, "warning", "2 wait", "dead-letters resend "+w.Queue)
}
