package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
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

func TestConstantWithTheNameOfAProperty(t *testing.T) {
	for text, advice := range map[string]string{
		`defaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: message_id}, couch: {rules: [{database: db, key: id}]}`: "",
		`couch: {rules: [{database: db, identity: {target_id: message_id}}]}`:                                                             `"{any:doc.message_id}"`,
		`rabbit: {rules: [{exchange: x, identity: {target_id: app_id}}]}`:                                                                 `"{any:body.app_id}"`,
		`rabbit: {acks: [{queue: jobs, acquire: on_delivery, identity: {target_id: app_id}}]}`:                                            `"{app_id}"`,
	} {
		warnings := strings.Join(policyOfText(t, "{version: 2, "+text+"}").Warnings(), "\n")

		assert.Equal(t, advice, warnings[strings.LastIndex(warnings, " ")+1:], text)
	}
}

func TestAdviceForAKeyThatIsAPropertyNamesItsSource(t *testing.T) {
	p := policyOfText(t, `{version: 2, rabbit: {acks: [{queue: jobs, key: app_id}]}, couch: {rules: [{database: db, key: app_id}]}}`)
	job := Delivery{Queue: "jobs", AppID: "shop", Body: []byte(`{}`)}
	_, lack := p.ResolveAck(job)
	hand := WorkerJobs{Unleased: true, Keyless: p.KeylessOf(job, lack, func() (map[string]string, bool) { return nil, false })}
	write, err := p.ResolveDocument(DocumentWrite{Database: "db", ID: "a", Doc: []byte(`{"app_id":"shop"}`)})
	require.NoError(t, err)

	advice := p.Hint(write, &leaseclient.Error{Code: leaseclient.CodeLost}, hand, true).String()

	assert.Contains(t, advice, "{app_id}")
	_, fields, _ := strings.Cut(strings.TrimSuffix(advice, "`"), "and set `")
	d, err := policyOfText(t, `{version: 2, rabbit: {acks: [{queue: jobs, `+fields+`}]}}`).ResolveAck(job)
	require.NoError(t, err, advice)
	assert.Equal(t, write.Identity, d.Identity)
}
