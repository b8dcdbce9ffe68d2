package operations

import (
	"net/http"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

func TestRefusalKeepsAPooledChannelOpenForTheNextAttempt(t *testing.T) {
	t.Parallel()
	for cause, fault := range map[string]func(*harness.FaultFixture){
		"lease_lost": func(l *harness.FaultFixture) {
			l.World.InvalidateLease(harness.Identity(l.World.T, "x"), leaseclient.StateRevoked)
			harness.WaitForJobStatus(l.Sidecar, "may still be running")
		},
		"lease_expired": func(l *harness.FaultFixture) { l.StoreLink.SetDown(true) },
	} {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			l := harness.NewFaultFixture(t, 1, "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_WRITE_TIMEOUT=3s", "FENCERIDER_TTL_DEFAULT=15s")
			pooled, err := l.Worker().Conn.Channel()
			require.NoError(t, err)
			send := func(body string) {
				m := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte(body)}
				require.NoError(t, pooled.Publish("", l.World.Queue, false, false, m))
				require.NoError(t, pooled.Qos(1, 0, false), "the channel is open behind the message")
			}

			fault(l)
			send("refused")
			l.StoreLink.SetDown(false)
			require.NoError(t, l.First.Ack(false))

			harness.ExpectNextJob(l.World, l.Jobs, 0)
			send("valid")

			harness.RequireOnlyResult(l.World, "valid")
			assert.InDelta(t, 1, l.Metric(`fencerider_job_reruns_total{cause="`+cause+`"}`), 0)
		})
	}
}

func TestRejectedJobIsADroppedResult(t *testing.T) {
	t.Parallel()
	l := harness.NewFaultFixture(t, 1)
	const alerts = `fencerider_alerts_total{kind="lost_result"}`
	fail := func(d amqp091.Delivery, requeue bool) {
		answer, err := l.Put("x", `{"names":"no target"}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusForbidden, answer.Code)
		require.NoError(t, d.Reject(requeue))
	}

	fail(l.First, true)
	require.NoError(t, harness.ExpectNextJob(l.World, l.Jobs, 0).Ack(false))
	next := harness.ExpectNextJob(l.World, l.Jobs, 1)
	assert.Zero(t, l.Metric(alerts), "after a requeue and a good run")

	fail(next, false)
	harness.WaitForJobStatus(l.Sidecar, "dropped results (")
	assert.InDelta(t, 1, l.Metric(alerts), 0)
}
