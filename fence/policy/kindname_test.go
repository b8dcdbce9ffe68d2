package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobKindAndMissingRuleAreReported(t *testing.T) {
	p, err := Parse([]byte(`version: 2
rabbit:
  acks:
    - {queue: "shop*", when: {body.step: ship}, identity: {target_id: "{body.order}"}, acquire: on_delivery}
    - {queue: "shop*", when: {body.step: ping}, fence: off}
    - {queue: shop-eu, fence: off}
    - {queue: logs, fence: off}
`), ParseOptions{})
	require.NoError(t, err)

	for _, c := range []struct {
		queue, property, body, kind string
		unmatched                   bool
	}{
		{"shop", "job", `{"step": "ship", "order": 7}`, "ship", false},
		{"shop", "job", `{"step": "ping"}`, "ping", false},
		{"shop", "job", `{"step": "refund"}`, "refund", true},
		{"shop-eu", "job", `{}`, "job", true},
		{"logs", "", `{"step": "ship"}`, "", false},
		{"logs", "a\n\xff", "", "a??", false},
		{"logs", strings.Repeat("x", 99) + "\u00e9", "", strings.Repeat("x", 99) + "?", false},
	} {
		job := Delivery{Queue: c.queue, Type: c.property, Body: []byte(c.body)}
		d, err := p.ResolveAck(job)
		require.NoError(t, err)
		assert.Equal(t, c.kind, p.KindOf(job), "%+v", c)
		assert.Equal(t, c.unmatched, d.Reason == NoWhenMatches, "%+v", c)
	}
	assert.Equal(t, []string{
		`rabbit.acks[1]: some jobs in queue "shop*" run without a lease`,
		`rabbit.acks[2]: other jobs in queue "shop-eu" run without a lease`,
		`rabbit.acks[3]: all jobs in queue "logs" run without a lease`,
	}, p.Unprotected())
}

func TestKeyIsNeverUsedAsJobKind(t *testing.T) {
	for rules, want := range map[string]string{
		`{queue: q, when: {body.customer: "*", header.task: tasks.ship}, key: customer}`:                                "tasks.ship",
		`{queue: q, when: {body.customer: "ada*"}, key: customer}`:                                                      "tasks.ship",
		`{queue: q, when: {body.customer: "*"}, key: order}`:                                                            "tasks.ship",
		`{queue: q, when: {body.customer: test}, fence: off}, {queue: q, key: customer}`:                                "tasks.ship",
		`{queue: q, when: {body.customer: "*"}, key: customer}, {queue: q, when: {body.step: bill}, key: order}`:        "pack",
		`{queue: q, when: {body.step: bill}, key: order}, {queue: other, key: step}`:                                    "pack",
		`{queue: q, when: {body.customer: "a*"}, identity: {target_id: "c-{any:body.customer}"}, acquire: on_delivery}`: "tasks.ship",
	} {
		p, err := Parse([]byte("version: 2\nrabbit: {acks: ["+rules+"]}"), ParseOptions{})
		require.NoError(t, err, rules)

		job := Delivery{Queue: "q", Type: "tasks.ship", Body: []byte(`{"customer": "ada@example.org", "step": "pack"}`)}

		assert.Equal(t, want, p.KindOf(job), rules)
	}
}
