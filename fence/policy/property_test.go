package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPropertyIsASourceOfAJob(t *testing.T) {
	job := Delivery{
		Queue: "jobs", Type: "of-type", AppID: "of-app_id", CorrelationID: "of-correlation_id", MessageID: "of-message_id",
		Body: []byte(`{"app_id":"field","correlation_id":"field","message_id":"field"}`),
	}
	for _, name := range []string{"app_id", "correlation_id", "message_id"} {
		for fields, target := range map[string]string{
			`acquire: on_delivery, identity: {target_id: "{NAME}"}`: "of-" + name,
			`acquire: on_delivery, identity: {target_id: NAME}`:     name,
			`key: NAME`:                         "field",
			`key: NAME, when: {NAME: "of-*"}`:   "field",
			`key: NAME, when: {NAME: "other*"}`: "",
		} {
			text := "{version: 2, rabbit: {acks: [{queue: jobs, " + strings.ReplaceAll(fields, "NAME", name) + "}]}}"

			d, err := policyOfText(t, text).ResolveAck(job)

			require.NoError(t, err, text)
			assert.Equal(t, target, d.Identity.TargetID, text)
			assert.NoError(t, bySchema(compiled(t), text))
		}
	}
}

func TestJobWithoutThePropertyHasNoKey(t *testing.T) {
	p := policyOfText(t, `{version: 2, rabbit: {acks: [{queue: jobs, acquire: on_delivery, identity: {target_id: "job:{app_id}"}}]}}`)

	_, err := p.ResolveAck(Delivery{Queue: "jobs", Type: "other"})

	assert.ErrorContains(t, err, "is absent")
}

func TestPropertyNeedsALeaseOnDelivery(t *testing.T) {
	for _, fields := range []string{`identity: {target_id: "{app_id}"}`, `identity: {target_id: a}, when: {app_id: a}`} {
		_, err := Parse([]byte("{version: 2, rabbit: {acks: [{queue: jobs, "+fields+"}]}}"), ParseOptions{})

		assert.ErrorContains(t, err, "acquire: on_delivery", fields)
	}
}
