package policy_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// policyReading has one rule for jobs, with some fields that read the key.
func policyReading(t *testing.T, fields string) *policy.Policy {
	t.Helper()
	text := `{version: 2, couch: {rules: [{database: "*", key: order_id}]}, rabbit: {acks: [{queue: jobs, ` + fields + `}]}}`
	p, err := policy.Parse([]byte(text), policy.ParseOptions{})
	require.NoError(t, err, text)
	return p
}

var correction = regexp.MustCompile("fix the typo in rabbit.acks\\[0\\]: replace `(.+)` with `(.+)`$")

func TestMisspelledKeyIsCorrectedInItsRule(t *testing.T) {
	const plain = `{"account_id":"x"}`
	for name, c := range map[string]struct {
		fields string
		job    call
	}{
		"a missing letter":    {`key: acount_id`, call{body: plain}},
		"swapped letters":     {`key: account_di`, call{body: plain}},
		"another style":       {`key: accountId`, call{body: plain}},
		"a keyword":           {`key: acount_id`, call{"ship", "", `[[],{"account_id":"x"},{}]`}},
		"a named position":    {`key: acount_id`, call{"ship", "n,account_id", `[[1,"x"],{},{}]`}},
		"a step of the path":  {`key: acount.id`, call{body: `{"account":{"id":"x"}}`}},
		"an envelope":         {`key: acount_id`, call{body: `{"data":{"account_id":"x"}}`}},
		"a place for no key":  {`key: acount_id`, call{body: `{"kwargs":{"account_id":"x"}}`}},
		"an equal value":      {`key: acount_id`, call{body: `{"a":"x","account_id":"x"}`}},
		"an identity":         {`acquire: on_delivery, identity: {target_id: "{body.acount_id}"}`, call{body: plain}},
		"a later alternative": {`acquire: on_delivery, identity: {target_id: ["{body.n}", "{body.acount_id}"]}`, call{body: plain}},
	} {
		t.Run(name, func(t *testing.T) {
			before := policyReading(t, c.fields)

			advice := c.job.adviceUnder(before, "x")
			change := correction.FindStringSubmatch(advice)
			require.NotNil(t, change, advice)
			after := policyReading(t, strings.Replace(c.fields, change[1], change[2], 1))

			assert.Equal(t, "x", c.job.keyUnder(after))
			assert.Empty(t, after.Warnings())
			assert.Empty(t, after.ChangedLocks(before))
		})
	}
}

func TestTypoAdviceComesBeforeWeakeningAdvice(t *testing.T) {
	job := call{body: `{"payer":"y","account_id":"x"}`}

	advice := job.adviceUnder(policyReading(t, "key: acount_id"), "y", "x")

	assert.Regexp(t, correction, advice)
}

func TestKeyThatAJobHasHadIsNoTypo(t *testing.T) {
	p := policyReading(t, "key: account_id")
	require.Equal(t, "y", call{body: `{"account_id":"y"}`}.keyUnder(p))

	advice := call{body: `{"accountId":"x"}`}.adviceUnder(p, "x")

	assert.Contains(t, advice, "insert a copy")
}

func TestAnotherNameIsNoTypo(t *testing.T) {
	for key, body := range map[string]string{
		"order_id": `{"owner_id":"x"}`,
		"id":       `{"ip":"x"}`,
		"line1":    `{"line2":"x"}`,
		"number":   `{"data":{"number":"x"}}`,
	} {
		advice := call{body: body}.adviceUnder(policyReading(t, "key: "+key), "x")

		assert.Contains(t, advice, "insert a copy", key)
	}
}

func TestAdviceAboutATypoEndsWhenTheRuleFindsAKey(t *testing.T) {
	for body, later := range map[string]string{`{"accountId":"x"}`: "insert a copy", `{}`: "^$"} {
		p, odd := policyReading(t, "key: account_id"), call{body: body}
		hint := odd.hintUnder(p, "x")
		require.Regexp(t, "in any job yet", p.AdviceOf(hint))

		require.Equal(t, "y", call{body: `{"account_id":"y"}`}.keyUnder(p))

		assert.Regexp(t, later, p.AdviceOf(hint))
	}
}

func TestAdviceForADocumentOfAnotherLockBeginsWithRelock(t *testing.T) {
	p := policyReading(t, "key: order_id")
	write, err := p.ResolveDocument(policy.DocumentWrite{Database: "results", ID: "a", Doc: []byte(`{"order_id":"7"}`)})
	require.NoError(t, err)

	hint := p.Hint(write, &leaseclient.Error{Code: leaseclient.CodeLockMismatch}, policy.WorkerJobs{Leased: true, HasKey: true}, false)

	assert.Regexp(t, "relock.*locks: shared", hint.String())
}
