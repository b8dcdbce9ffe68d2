package policy

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestHintForATypoKeepsTheFence(t *testing.T) {
	const right = `version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  acks: [{queue: jobs, when: {type: ship}, identity: {target_id: "order-{body.id}", workflow_name: shop}, acquire: on_delivery}]
couch:
  rules: [{database: results, identity: {workflow_name: shop, target_id: "order-{doc.id}"}}]
`
	for _, c := range []struct{ word, typo, rule string }{
		{"jobs", "job", "rabbit.acks[0]"},
		{"ship", "shipp", "rabbit.acks[0]"},
		{"body.id", "body.Id", "rabbit.acks[0]"},
		{"results", "result", "couch.rules[0]"},
		{"doc.id", "doc.Id", "couch.rules[0]"},
		{"shop,", "shopp,", "couch.rules[0]"},
		{"order-{doc", "order_{doc", "couch.rules[0]"},
	} {
		p, err := Parse([]byte(strings.Replace(right, c.word, c.typo, 1)), ParseOptions{})
		require.NoError(t, err)
		body := []byte(`{"id":"7"}`)

		job, _ := p.ResolveAck(Delivery{Queue: "jobs", Type: "ship", Body: body})
		write, err := p.ResolveDocument(DocumentWrite{Database: "results", ID: "a", Doc: body, Creates: true})
		refusal := &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Err: err}
		if write.Verdict == Fenced {
			require.NotEqual(t, job.Identity, write.Identity, c.typo)
			refusal.Code = leaseclient.CodeLost
		}

		// A job of another queue may have a lease meanwhile.
		for _, leased := range []bool{job.Verdict == Fenced, true} {
			hint := p.Hint(write, refusal, WorkerJobs{Leased: leased, Unleased: job.Verdict != Fenced}, true).String()
			assert.Regexp(t, "^"+regexp.QuoteMeta(c.rule)+" has .*; check .*spelling", hint, c.typo)
			assert.NotContains(t, hint, "`", "the hint for %q has a line of the policy", c.typo)
		}
	}
}

func keylessOf(p *Policy, d Delivery, texts ValuesFunc) *KeylessJob {
	_, err := p.ResolveAck(d)
	return p.KeylessOf(d, err, texts)
}

func TestJobWithoutAKeyIsReadOnlyForAdvice(t *testing.T) {
	reads := 0
	job := keylessOf(policyOfText(t, policyWithKeys), taskWith("", `[["x"], {}, {}]`), func() (map[string]string, bool) {
		reads++
		return map[string]string{"body.0.0": "x"}, false
	})
	require.Zero(t, reads)

	assert.True(t, job.Has("x"))
	assert.False(t, job.Has("y"))
	assert.Equal(t, 1, reads)
}

func TestAdvisedRuleKeepsTheConditionsOfItsOriginal(t *testing.T) {
	p := policyOfText(t, `{version: 2, rabbit: {acks: [{queue: jobs, when: {header.task: "tasks.*", queue: [a, jobs]}, key: id}]}}`)
	job := keylessOf(p, taskWith("", `[["secret"], {}, {}]`), func() (map[string]string, bool) { return map[string]string{"body.0.0": "secret"}, false })

	advice := job.hint("secret").String()

	assert.Contains(t, advice, `when: {"body.0.0":["*"],"header.task":["tasks.ship"],"queue":["a","jobs"]}, key: "0.0"`)
	assert.NotContains(t, advice, "secret")
}

func TestAdviceMentionsProducerOnlyForUnnamedArguments(t *testing.T) {
	p := policyOfText(t, policyWithKeys)
	reason := func(names, body string) string {
		d, _ := p.ResolveAck(taskWith(names, body))
		return d.Reason
	}

	assert.Contains(t, reason("", `[[{"id": 7}], {}, {}]`), problemPositional)
	assert.NotContains(t, reason("user", `[[{"id": 7}], {}, {}]`), problemPositional)
	assert.NotContains(t, reason("", `[[], {}, {}]`), problemPositional)
}
