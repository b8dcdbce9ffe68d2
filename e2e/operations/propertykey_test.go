package operations

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

const keyInAProperty = `version: 2
couch: {rules: [{database: "*", key: t}]}
rabbit:
  acks:
    - queue: "*"
      identity: {target_id: ["{app_id}", "{any:correlation_id}", "{message_id}"]}
      acquire: on_delivery
      retry_and_reply: with_job
`

// jobsWithAKeyInAProperty all have the key x.
var jobsWithAKeyInAProperty = map[string]amqp091.Publishing{
	"app_id":         {AppId: "x", CorrelationId: "other", MessageId: "other", Type: "other", UserId: "guest"},
	"correlation_id": {CorrelationId: "x", MessageId: "other"},
	"message_id":     {MessageId: "x"},
}

func TestJobWithItsKeyInAPropertyWritesAndRetries(t *testing.T) {
	t.Parallel()
	for property, job := range jobsWithAKeyInAProperty {
		t.Run(property, func(t *testing.T) {
			t.Parallel()
			s := harness.StartWithPolicy(t, keyInAProperty)
			w := s.World
			_, jobs := harness.StartConsumer(s, w.Queue, 2)
			job.Body = []byte(`{"attempt":1}`)
			require.NoError(t, w.Channel.Publish("", w.Queue, false, false, job))
			harness.AwaitJob(w, jobs)

			assert.True(t, advisedDocument("own", "", `{"t":"x"}`)(s, ""), "a write of the job's key arrives")
			assert.False(t, advisedDocument("foreign", "", `{"t":"other"}`)(s, ""), "a write of another key arrives")

			job.Body = []byte(`{"attempt":2}`)
			retry, err := s.Worker().Channel.PublishWithDeferredConfirm("", w.Queue, false, false, job)
			require.NoError(t, err)
			require.True(t, retry.Wait(), "the retry needs no rule")
			harness.WaitForJobStatus(s, "an earlier job for key x")
		})
	}
}

func TestObserveModeFindsAKeyInAProperty(t *testing.T) {
	t.Parallel()
	for property, job := range jobsWithAKeyInAProperty {
		t.Run(property, func(t *testing.T) {
			t.Parallel()
			s := harness.StartWithPolicy(t, keyInAProperty, "FENCERIDER_MODE=observe")
			_, jobs := harness.StartConsumer(s, s.World.Queue, 1)
			require.NoError(t, s.World.Channel.Publish("", s.World.Queue, false, false, job))
			harness.Receive(t, "a job", jobs)

			s.MustPut("own", `{"t":"x"}`)
			s.MustPut("foreign", `{"t":"other"}`)

			waitForLogs(t, s, "would be refused", `"foreign"`)
			assert.NotRegexp(t, `would be refused.*"own"`, s.Logs())
		})
	}
}
