package policy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/celery"
)

func withJobRules(t *testing.T, rules string) *Policy {
	t.Helper()
	return policyOfText(t, "version: 2\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}\nrabbit: {acks: ["+rules+"]}")
}

func TestKeyChanges(t *testing.T) {
	long := func(key string) string {
		return `{queue: "jobs*", acquire: on_delivery, identity: {target_id: ` + key + `}}`
	}
	when := func(condition, rest string) string {
		return `{queue: "jobs*", when: {` + condition + `}, ` + rest + `}, `
	}
	job := func(body string) Delivery {
		return Delivery{Queue: "jobs", RoutingKey: "pay", Type: "pay", Body: []byte(body)}
	}
	task := func(name, body string) Delivery {
		headers := map[string]Value{celery.NameHeader: {Kind: Text, Text: name}, celery.ParametersHeader: {Kind: Text, Text: "id"}}
		return Delivery{Queue: "jobs", Body: []byte(body), Header: func(name string) Value { return headers[name] }}
	}
	const byID, mails = `{queue: "jobs*", key: id}`, `{queue: mails, key: to}`
	var (
		plain      = []Delivery{job(`{"id":"A7","kind":"a"}`)}
		kinds      = []Delivery{plain[0], job(`{"id":"A7","n":1,"kind":"b"}`)}
		keyless    = []Delivery{job(`{"kind":"report"}`)}
		mixed      = []Delivery{plain[0], keyless[0]}
		url        = []Delivery{job(`{"id":"https://example.com/"}`)}
		keyword    = []Delivery{task("ship", `[[],{"id":7},{}]`), task("bill", `[[],{"id":7},{}]`)}
		positional = []Delivery{task("ship", `[[7],{},{}]`)}
		ofA, ofB   = when("body.kind: a", "key: id"), when("body.kind: b", "key: n")
	)
	for name, c := range map[string]struct {
		before string
		jobs   []Delivery
		after  string
		// want is part of the only change, or empty if the edit is harmless.
		want string
	}{
		"a typo":                     {byID, plain, `{queue: "jobs*", key: di}`, "queue \"jobs\": from `key: id` in rabbit.acks[0] to `key: di` in rabbit.acks[0]"},
		"a typo despite odd jobs":    {byID, mixed, `{queue: "jobs*", key: di}`, "`key: di`"},
		"a typo in a moved rule":     {byID + "," + mails, plain, mails + `, {queue: jobs, key: di}`, "`key: di` in rabbit.acks[1]"},
		"a typo in the queue":        {byID, plain, `{queue: "jbos*", key: id}`, "no rule matches"},
		"a typo in a condition":      {when("type: pay", "key: id"), plain, when("type: pya", "key: id"), "no rule matches"},
		"a typo in a body condition": {ofA, plain, when("body.knid: a", "key: id"), "no rule matches"},
		"a typo in the long form":    {byID, plain, long(`"o:{sha256:body.di}"`), "to `identity: {target_id: \"o:{sha256:body.di}\"}`"},
		"a tenant from the job":      {byID, plain, long(`"{body.id}", tenant_id: "{body.t}"`), `tenant_id: "{body.t}"`},
		"a removed rule":             {byID, plain, mails, "no rule matches"},
		"fence: off":                 {byID, plain, `{queue: jobs, fence: off}`, "`fence: off`"},
		"shadowed by queue":          {byID, plain, `{queue: "?obs", key: n}, ` + byID, "`key: n`"},
		"shadowed by type":           {byID, mixed, when("type: pay", "key: n") + byID, "`key: n`"},
		"shadowed by task":           {byID, keyword, when("header.task: bill", "key: n") + byID, "`key: n`"},
		"shadowed by body":           {byID, plain, when("body.kind: a", "key: n") + byID, "can't tell"},
		"reordered into a shadow":    {byID + `, {queue: "j*", key: n}`, plain, `{queue: "j*", key: n}, ` + byID, "`key: n`"},
		"split without a task":       {byID, keyword, when("header.task: ship", "key: id"), "no rule matches"},
		"an alternative in front":    {long(`"{body.id}"`), plain, long(`["{body.n}", "{body.id}"]`), `["{body.n}", "{body.id}"]`},
		"a prefix":                   {byID, plain, long(`"o:{body.id}"`), "o:"},
		"any is needed":              {byID, url, long(`"{body.id}"`), "{body.id}"},
		"keywords are needed":        {byID, keyword, long(`"{any:body.id}"`), "{any:body.id}"},
		"positions are needed":       {byID, positional, long(`["{any:body.id}", "{any:body.1.id}"]`), "{any:body.1.id}"},

		"no jobs":                   {byID, nil, `{queue: jobs, key: n}`, ""},
		"only probes":               {byID, []Delivery{{Queue: "jobs", Body: plain[0].Body, Probe: true}}, `{queue: jobs, key: n}`, ""},
		"a corrected typo":          {`{queue: jobs, key: di}`, plain, byID, ""},
		"a corrected queue":         {`{queue: jbos, key: n}`, plain, byID, ""},
		"a first key":               {`{queue: jobs, fence: off}`, plain, byID, ""},
		"an unused rule":            {byID + "," + mails, plain, byID + `, {queue: mails, key: from}`, ""},
		"an option":                 {byID, positional, `{queue: "jobs*", key: id, max_requeues: 3}`, ""},
		"a constant component":      {byID, plain, long(`"{body.id}", workflow_name: packing`), ""},
		"reordered queues":          {byID + "," + mails, plain, mails + "," + byID, ""},
		"reordered kinds":           {ofA + ofB, kinds, ofB + ofA, ""},
		"a kind and the rest":       {ofB + byID, kinds, ofB + mails + "," + byID, ""},
		"a narrower pattern":        {byID, plain, `{queue: jobs, key: id}`, ""},
		"a wider pattern":           {byID, url, `{queue: "*", key: id}`, ""},
		"a new queue":               {byID, plain, `{queue: jobs.urgent, key: n}, ` + byID, ""},
		"a new type":                {byID, plain, when("type: report", "fence: off") + byID, ""},
		"a new routing key":         {byID, plain, when("routing_key: refund", "key: n") + byID, ""},
		"a new task":                {byID, keyword, when("header.task: mail", "key: to") + byID, ""},
		"a rule for keyless jobs":   {byID, mixed, when("body.kind: report", "fence: off") + byID, ""},
		"split by task":             {byID, keyword, when("header.task: ship", "key: id") + when("header.task: bill", "key: id"), ""},
		"a split list":              {when("body.kind: [a, b]", "key: id"), kinds, ofA + when("body.kind: b", "key: id"), ""},
		"disjoint wildcards":        {when(`body.kind: "a*"`, "key: id"), plain, ofB + when(`body.kind: "a*"`, "key: id"), ""},
		"key to the long form":      {byID, keyword, long(`["{any:body.id}", "{any:body.1.id}"]`), ""},
		"key to its one source":     {byID, plain, long(`"{body.id}"`), ""},
		"the long form to key":      {long(`"{body.id}"`), plain, byID, ""},
		"a keyword argument to key": {long(`"{any:body.1.id}"`), keyword, byID, ""},
		"an alternative behind":     {long(`"{body.id}"`), plain, long(`["{body.id}", "{body.n}"]`), ""},
	} {
		t.Run(name, func(t *testing.T) {
			first := withJobRules(t, c.before)
			for _, d := range c.jobs {
				_, _ = first.ResolveAck(d)
			}
			// Reloading the same file changes nothing and forgets nothing.
			before := withJobRules(t, c.before)
			require.Empty(t, before.KeyChanges(first))
			before.InheritSeenJobs(first)
			after := withJobRules(t, c.after)

			changes := after.KeyChanges(before)

			if c.want == "" {
				assert.Empty(t, changes)
			} else if assert.Len(t, changes, 1) {
				assert.Contains(t, changes[0], c.want)
			}
			after.InheritSeenJobs(before)
			assert.Empty(t, withJobRules(t, c.after).KeyChanges(after), "once applied, the file reloads")
		})
	}
}

func TestKeyChangesAmongCountlessKindsOfJob(t *testing.T) {
	const byID = `{queue: "jobs*", key: id}`
	p := withJobRules(t, byID)
	deliver := func(d Delivery) {
		d.Body = []byte(`{"id":7}`)
		_, err := p.ResolveAck(d)
		require.NoError(t, err)
	}

	for n := range 3 * maxSeenJobs {
		deliver(Delivery{Queue: "jobs", RoutingKey: fmt.Sprint(n)})
	}
	assert.Empty(t, withJobRules(t, `{queue: jobs, when: {type: ping}, fence: off}, {queue: jobs, key: id}`).KeyChanges(p))

	for n := range 3 * maxSeenJobs {
		deliver(Delivery{Queue: fmt.Sprint("jobs", n)})
	}
	deliver(Delivery{Queue: "jobs.last"})
	assert.LessOrEqual(t, len(p.seen.all()), 2*maxSeenJobs+1)
	assert.Empty(t, withJobRules(t, byID).KeyChanges(p))
	assert.Len(t, withJobRules(t, `{queue: jobs.last, key: n}, `+byID).KeyChanges(p), 1)
	assert.Len(t, withJobRules(t, strings.Replace(byID, "id", "di", 1)).KeyChanges(p), maxProblems+1)
}

func TestRespelledKeyGetsNoWarningAboutTokens(t *testing.T) {
	before := withJobRules(t, `{queue: jobs, key: id}`)
	_, err := before.ResolveAck(Delivery{Queue: "jobs", Body: []byte(`{"id":7}`)})
	require.NoError(t, err)

	assert.Empty(t, withJobRules(t, `{queue: jobs, acquire: on_delivery, identity: {target_id: "{any:body.id}"}}`).ChangedLocks(before))
	assert.Len(t, withJobRules(t, `{queue: jobs, key: n}`).ChangedLocks(before), 1)
}
