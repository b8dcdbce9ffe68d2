package policy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	policyWithKeys = `version: 2
rabbit:
  acks: [{queue: jobs, key: order.id}]
  rules: [{exchange: events, key: order.id}]
couch:
  rules: [{database: "*", key: order.id}]
`
	policyWithIdentities = `version: 2
rabbit:
  acks:
    - queue: jobs
      identity: {target_id: ["{any:body.order.id}", "{any:body.1.order.id}"]}
      acquire: on_delivery
      retry_and_reply: with_job
      yield_after: 10m
  rules: [{exchange: events, identity: {target_id: ["{any:body.order.id}", "{any:body.1.order.id}"]}}]
couch:
  rules: [{database: "*", identity: {target_id: "{any:doc.order.id}"}}]
`
)

func policyOfText(t *testing.T, text string) *Policy {
	t.Helper()
	p, err := Parse([]byte(text), ParseOptions{})
	require.NoError(t, err, text)
	return p
}

// decisionsAbout resolves a body as a job, a message and a document.
func decisionsAbout(p *Policy, body string) [3]Decision {
	job, _ := p.ResolveAck(Delivery{Queue: "jobs", Body: []byte(body)})
	message, _ := p.ResolvePublish(Publish{Exchange: "events", Body: []byte(body)})
	document, _ := p.ResolveDocument(DocumentWrite{Database: "results", ID: "a", Doc: []byte(body)})
	return [3]Decision{job, message, document}
}

func TestKeyDecidesAsItsLongForm(t *testing.T) {
	short, long := policyOfText(t, policyWithKeys), policyOfText(t, policyWithIdentities)

	for _, body := range []string{
		`{"order": {"id": "Order-7"}}`, `{"order": {"id": 7}}`, `{"order": {"id": 7.0}}`, `{"order": {"id": "https://example.com/a"}}`,
		`[[], {"order": {"id": 7}}, {}]`, `{"order": {"id": ""}}`, `{"order": {"id": 1, "id": 2}}`, `{"order": 7}`, `{}`, `text`, ``,
	} {
		got, want := decisionsAbout(short, body), decisionsAbout(long, body)
		for i := range got {
			got[i].Reason, want[i].Reason = "", ""
		}
		assert.Equal(t, want, got, body)
	}

	assert.Equal(t, "7", decisionsAbout(short, `[[], {"order": {"id": 7}}, {}]`)[0].Identity.TargetID)
}

func TestRefusalUnderAKeyNamesTheKey(t *testing.T) {
	p := policyOfText(t, policyWithKeys)

	for body, want := range map[string]string{
		`{}`:                                "key: order.id is absent",
		`[[7], {}, {}]`:                     "key: order.id is absent",
		`{"order": {"id": ""}}`:             "key: order.id is absent",
		`[[], {"order": {"id": true}}, {}]`: "key: order.id is neither a string nor an integer",
		`{"order": {"id": 1, "id": 2}}`:     "key: order.id occurs more than once",
	} {
		decisions := decisionsAbout(p, body)
		assert.Equal(t, "rabbit.acks[0]: "+want, decisions[0].Reason, body)
		assert.Equal(t, "rabbit.rules[0]: "+want, decisions[1].Reason, body)
	}

	assert.Equal(t, "couch.rules[0]: key: order.id is absent", decisionsAbout(p, `{}`)[2].Reason)
}

func TestRuleForJobsOverridesWhatItsKeyImplies(t *testing.T) {
	for fields, want := range map[string]Decision{
		"":                            {WithJob: true, YieldAfter: 10 * time.Minute},
		", yield_after: 1h":           {WithJob: true, YieldAfter: time.Hour},
		", yield_after: off":          {WithJob: true},
		", yield_after: false":        {WithJob: true},
		", retry_and_reply: by_rules": {YieldAfter: 10 * time.Minute},
	} {
		p := policyOfText(t, "version: 2\nrabbit: {acks: [{queue: jobs, key: id"+fields+"}]}")

		d := decisionsAbout(p, `{"id": 7}`)[0]

		assert.Equal(t, want, Decision{WithJob: d.WithJob, YieldAfter: d.YieldAfter}, fields)
		assert.True(t, p.OnDelivery("jobs"))
	}
}

func TestKeyTakesTheOtherComponentsFromTheDefaults(t *testing.T) {
	p := policyOfText(t, policyWithKeys+"defaults: {tenant_id: acme, program_id: shop, target_namespace: orders, actor_name: packer}")

	for _, d := range decisionsAbout(p, `{"order": {"id": 7}}`) {
		assert.Equal(t, "packer", d.Identity.ActorName)
		assert.Equal(t, "7", d.Identity.TargetID)
	}
}

func TestWrongKeyGetsOneErrorThatSaysKey(t *testing.T) {
	for fields, want := range map[string]string{
		`key: "{any:body.id}"`:              "rabbit.acks[0].key: must be a field name or path",
		`key: "a}{b"`:                       "rabbit.acks[0].key: must be a field name or path",
		`key: ""`:                           "rabbit.acks[0].key: must be a field name or path",
		`key: order..id`:                    "rabbit.acks[0].key: must be a field name or path",
		`key: [a, b]`:                       `use identity instead, as in {target_id: "{any:body.tenant_id}:{any:body.order_id}"}`,
		`key: id, fence: off`:               "has both key and fence",
		`key: id, identity: {target_id: a}`: "has both key and identity",
		`key: id, acquire: worker`:          "must be on_delivery in a rule with key",
	} {
		_, err := Parse([]byte("version: 2\nrabbit: {acks: [{queue: jobs, "+fields+"}]}"), ParseOptions{})

		var refusal *ParseError
		require.ErrorAs(t, err, &refusal, fields)
		require.Len(t, refusal.Problems, 1, fields)
		assert.Contains(t, refusal.Problems[0], want)
	}

	_, err := Parse([]byte("version: 2\ncouch: {rules: [{database: a, key: id, lease: in_hand}]}"), ParseOptions{})
	assert.ErrorContains(t, err, "has both key and lease")
}

func TestKeyThatIsWrittenLikeASourceGetsAWarning(t *testing.T) {
	for key, want := range map[string]string{
		"body.order_id":   `you probably mean "order_id"`,
		"header.order":    "a header or the routing key, use identity",
		"urls[0]":         "written with dots",
		"kwargs.order_id": "for a Celery task",
		"args[0]":         "for a Celery task",
		"$.order_id":      "JSONPath",
		"/order/id":       "JSONPath",
		"headers.order":   "a header or",
		"X-Order-Id":      "a header or",
		"routing_key":     "the routing key, use identity",
		"ship=order_id":   "suggest --key",
		"order:order_id":  "suggest --key",
		"shop,order":      "several fields",
		"shop or order":   "several fields",
	} {
		p := policyOfText(t, "version: 2\nrabbit: {acks: [{queue: jobs, key: '"+key+"'}]}")

		require.Len(t, p.Warnings(), 1, key)
		assert.Contains(t, p.Warnings()[0], want)
	}

	for _, key := range []string{"order.id", "0.0", "_id.after(:)", "before( )", "_id.$oid", "@id", "args", "order-id", "data.json().id"} {
		assert.Empty(t, policyOfText(t, "version: 2\nrabbit: {acks: [{queue: jobs, key: '"+key+"'}]}").Warnings(), key)
	}
}

func TestChangeToAKeyWarnsOnlyOfAnotherField(t *testing.T) {
	short := policyOfText(t, policyWithKeys)
	withSource := func(source string) *Policy {
		return policyOfText(t, "version: 2\nrabbit: {acks: [{queue: jobs, identity: {target_id: '"+source+"'}, acquire: on_delivery}]}")
	}

	assert.Empty(t, short.ChangedLocks(policyOfText(t, policyWithIdentities)))
	assert.Empty(t, short.ChangedLocks(withSource("{any:body.order.id}")))
	assert.Empty(t, short.ChangedLocks(withSource("{any:body.1.order.id}")))
	assert.Len(t, short.ChangedLocks(withSource("{any:body.user.id}")), 1)
	assert.Len(t, short.ChangedLocks(withSource("order:{any:body.order.id}")), 1)
}

// taskWith returns a Celery task whose producer has sent the names of its positional arguments.
func taskWith(names, body string) Delivery {
	headers := map[string]Value{"task": {Kind: Text, Text: "tasks.ship"}}
	if names != "" {
		headers["fencerider-parameters"] = Value{Kind: Text, Text: names}
	}
	return Delivery{Queue: "jobs", Body: []byte(body), Header: func(name string) Value { return headers[name] }}
}

func TestKeyByPositionDecidesAsByKeyword(t *testing.T) {
	p := policyOfText(t, policyWithKeys)

	for _, order := range []string{`{"id": 7}`, `{"id": 7.0}`, `{"id": "A b"}`, `{"id": ""}`, `{"id": null}`, `{"id": 1, "id": 2}`, `7`} {
		want, _ := p.ResolveAck(taskWith("", `[[], {"order": `+order+`}, {}]`))

		got, _ := p.ResolveAck(taskWith("user,order", `[[{"id": 1}, `+order+`], {}, {}]`))

		assert.Equal(t, want, got, order)
	}
}

func TestPositionOfAKeyIsNeverGuessed(t *testing.T) {
	p := policyOfText(t, policyWithKeys)

	for _, names := range []string{"", "user", "orders", "order,order", "a,b,order", ",", "order.id"} {
		_, err := p.ResolveAck(taskWith(names, `[[{"id": 1}, {"id": 2}], {}, {}]`))
		assert.Error(t, err, names)
	}

	retry, _ := p.ResolveAck(taskWith("order", `[[{"id": 1}], {"order": {"id": 7}}, {}]`))
	assert.Equal(t, "7", retry.Identity.TargetID, "the keyword comes before a copied header")
}

func TestOnlyTheKeyOfAJobIsReadByPosition(t *testing.T) {
	task := taskWith("order", `[[{"id": 7}], {}, {}]`)

	_, underIdentity := policyOfText(t, policyWithIdentities).ResolveAck(task)
	_, asWrite := policyOfText(t, policyWithKeys).ResolvePublish(Publish{Exchange: "events", Header: task.Header, Body: task.Body})

	assert.Error(t, underIdentity)
	assert.Error(t, asWrite)
}
