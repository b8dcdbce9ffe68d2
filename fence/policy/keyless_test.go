package policy_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/leaseclient"
)

// shopPolicy has the key order_id in all rules. first has the rules for jobs that come before its own.
func shopPolicy(t *testing.T, first string) *policy.Policy {
	t.Helper()
	p, err := policy.Parse([]byte(`{version: 2, couch: {rules: [{database: "*", key: order_id}]},
  rabbit: {rules: [{exchange: events, key: order_id}], acks: [`+first+`{queue: jobs, key: order_id}]}}`), policy.ParseOptions{})
	require.NoError(t, err)
	return p
}

// call is a job. Only a Celery task has a name, and the names of its parameters.
type call struct{ task, parameters, body string }

func (c call) delivery() policy.Delivery {
	headers := map[string]string{"task": c.task, "fencerider-parameters": c.parameters}
	header := func(name string) policy.Value { return policy.Value{Kind: policy.Text, Text: headers[name]} }
	return policy.Delivery{Queue: "jobs", Body: []byte(c.body), Header: header}
}

func (c call) keyUnder(p *policy.Policy) string {
	d, _ := p.ResolveAck(c.delivery())
	return d.Identity.TargetID
}

// adviceUnder lets the job write a document for each order, and returns the advice for the last one.
func (c call) adviceUnder(p *policy.Policy, orders ...string) string {
	return c.hintUnder(p, orders...).String()
}

func (c call) hintUnder(p *policy.Policy, orders ...string) (advice policy.Hint) {
	_, lack := p.ResolveAck(c.delivery())
	jobs := policy.WorkerJobs{Unleased: true, Keyless: p.KeylessOf(c.delivery(), lack, traffic.Message{Body: []byte(c.body)}.ValuesFunc())}
	for _, order := range orders {
		write, _ := p.ResolveDocument(policy.DocumentWrite{Database: "results", ID: "a", Doc: []byte(`{"order_id":"` + order + `"}`)})
		advice = p.Hint(write, &leaseclient.Error{Code: leaseclient.CodeLost}, jobs, true)
	}
	return advice
}

func withAdvisedRule(t *testing.T, advice string, later ...string) *policy.Policy {
	t.Helper()
	fields := regexp.MustCompile("and set `(.+)`$").FindStringSubmatch(advice)
	require.NotNil(t, fields, advice)
	return shopPolicy(t, "{queue: jobs, "+fields[1]+"}, "+strings.Join(later, ""))
}

func TestAdvisedRuleFindsKeyWithoutWarning(t *testing.T) {
	for name, job := range map[string]call{
		"a position":          {"ship", "", `[[1,"x"],{},{}]`},
		"a parameter":         {"ship", "n,order", `[[1,{"id":"x"}],{},{}]`},
		"a parameter body":    {"ship", "body", `[[{"id":"x"}],{},{}]`},
		"a keyword":           {"ship", "", `[[],{"number":"x"},{}]`},
		"Dramatiq's position": {body: `{"args":[1,"x"],"kwargs":{}}`},
		"Dramatiq's keyword":  {body: `{"args":[],"kwargs":{"order_id":"x"}}`},
		"NestJS":              {body: `{"data":{"order_id":"x"}}`},
		"a field body":        {body: `{"body":{"s3Key":"x"}}`},
		"a field headers":     {body: `{"headers":{"x-order-id":"x"}}`},
		"JSON in a string":    {body: `{"Message":"{\"id\":\"x\"}"}`},
		"digits in a name":    {body: `{"b2b_ref":{"iso3166":"x"}}`},
		"MongoDB's id":        {body: `{"_id":{"$oid":"x"}}`},
		"a plain text":        {body: `x`},
		"an envelope":         {body: `[{"order_id":"x"},true]`},
		"another field in it": {body: `["ship",{"n":1},{"order_id":"x"}]`},
		"another name in it":  {body: `[{"number":"x"},"no_reply"]`},
		"a list of one":       {body: `{"Records":[{"order":{"id":"x"}}]}`},
	} {
		before := shopPolicy(t, "")

		after := withAdvisedRule(t, job.adviceUnder(before, "x", "x"))

		assert.Equal(t, "x", job.keyUnder(after), name)
		assert.Empty(t, after.Warnings(), name)
		assert.Empty(t, after.ChangedLocks(before), name)
		assert.Len(t, shopPolicy(t, "{queue: jobs, when: {type: a}, key: user}, ").ChangedLocks(before), 1, name)
	}
}

func TestAdviceReadsTheNamesOfParameters(t *testing.T) {
	byPosition, byKeyword := call{"bill", "amount,number", `[[3,"x"],{},{}]`}, call{"bill", "amount", `[[3],{"number":"x"},{}]`}
	withOldKey, p := call{"bill", "", `[[],{"order_id":"y"},{}]`}, shopPolicy(t, "")

	advice := byPosition.adviceUnder(p, "x")
	assert.Contains(t, advice, `key: "number"`)
	assert.Equal(t, "x", byKeyword.keyUnder(withAdvisedRule(t, advice)))

	require.Equal(t, "y", withOldKey.keyUnder(p))
	assert.Equal(t, "y", withOldKey.keyUnder(withAdvisedRule(t, byPosition.adviceUnder(p, "x"))), "a call keeps its lease")
}

func TestOneKeyOfManyIsNotAdvisedAndNoDataIsShown(t *testing.T) {
	for job, orders := range map[call][]string{
		{"celery.starmap", "", `[[],{"it":[["x"],["y"]]},{}]`}: {"x"},
		{"celery.map", "", `[[],{"it":[7,8]},{}]`}:             {"order-7"},
		{"ship_all", "ids", `[[["x"]],{},{}]`}:                 {"x"},
		{"merge", "from,to", `[["x","y"],{},{}]`}:              {"x", "y"},
		{body: `[{"order_id":"w"},{"order":"x"}]`}:             {"x"},
		{body: `[{"order_id":"x"},7,{"order_id":"y"}]`}:        {"x"},
		{body: `{"a":[{"b":[{"id":"x"}]},{"b":[{"id":1}]}]}`}:  {"x"},
		{body: `{"args":[["x","y"]]}`}:                         {"x"},
		{body: `{"ids":[1,2,3,4,5,6,7,8,9]}`}:                  {"1", "9"},
		{body: `{"to":{"secret@example.org":"x"}}`}:            {"x"},
		{body: `{"to":{"Ann secret":{"id":"x"}}}`}:             {"x"},
		{body: `{"to":{"secret-7":"x"}}`}:                      {"x"},
		{body: `{"to":{"15551234567":"x"}}`}:                   {"x"},
	} {
		advice := job.adviceUnder(shopPolicy(t, ""), orders...)

		assert.Regexp(t, "one job for each key.*`acquire: on_write` in couch.rules", advice, job.body)
		assert.NotRegexp(t, "secret|555", advice)
	}
}

func TestAdviceForAPossibleListNamesTheKeysPath(t *testing.T) {
	assert.Contains(t, call{body: `["ship","x"]`}.adviceUnder(shopPolicy(t, ""), "x"), "at body.1)")
}

func TestUnreadableBodyIsNoTypo(t *testing.T) {
	const pickle, laravel = "\x80\x04\x95x", `{"data":{"commandName":"Ship","command":"O:4:\"Ship\":0:{}"}}`
	p := shopPolicy(t, "")
	message, err := p.ResolvePublish(policy.Publish{Exchange: "events", Body: []byte(pickle)})
	refusal := &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Err: err}

	for _, advice := range []string{
		call{"ship", "order_id", pickle}.adviceUnder(p, "x"),
		call{body: laravel}.adviceUnder(p, "x"),
		p.Hint(message, refusal, policy.WorkerJobs{Leased: true}, true).String(),
	} {
		assert.Contains(t, advice, "uncompressed JSON")
		assert.NotContains(t, advice, "spelling")
	}
}

func TestAdvisedRuleDoesNotHideTheRuleOfItsTask(t *testing.T) {
	const ofTask = "{queue: jobs, when: {header.task: bill}, key: serial}, "
	job := call{"bill", "number", `[["x"],{},{}]`}

	advice := job.adviceUnder(shopPolicy(t, ofTask), "x")

	assert.Equal(t, "x", job.keyUnder(withAdvisedRule(t, advice, ofTask)))
}

func TestAdvisedKeyInPlaceOfOneThatJobsHaveChangesTheirLocks(t *testing.T) {
	before := shopPolicy(t, "")
	replaced, err := policy.Parse([]byte("{version: 2, rabbit: {acks: [{queue: jobs, key: number}]}}"), policy.ParseOptions{})
	require.NoError(t, err)

	advice := call{body: `{"number":"x"}`}.adviceUnder(before, "x")
	assert.Empty(t, replaced.ChangedLocks(before), "while no job has had a lock")

	require.Equal(t, "y", call{body: `{"order_id":"y","number":"z"}`}.keyUnder(before))
	assert.Len(t, replaced.ChangedLocks(before), 1)
	assert.Empty(t, withAdvisedRule(t, advice).ChangedLocks(before))
}

func TestUsersTaskMayBeNamedLikeOneOfCelery(t *testing.T) {
	assert.True(t, call{task: "celery.chord_unlock"}.delivery().IsCeleryBuiltin())
	assert.False(t, call{task: "celery.ship"}.delivery().IsCeleryBuiltin())
}
