package policy

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const rulesByKind = `
version: 2
rabbit:
  acks:
    - {queue: jobs, when: {header.task: tasks.ping}, fence: off}
    - {queue: jobs, when: {header.task: [tasks.ship, "orders.*"]}, identity: {target_id: "order:{any:body.0}"}, acquire: on_delivery, look_ahead: 5}
    - {queue: jobs, when: {type: invoice, body.0: 2}, identity: {target_id: "order:{any:body.1}"}, acquire: on_delivery, on_conflict: requeue}
    - {queue: jobs, when: {body.kind: "nightly*"}, identity: {target_id: "{any:type}"}, acquire: on_delivery}
    - {queue: mails, when: {type: welcome}, identity: {target_id: "user:{any:body.0}"}, acquire: on_delivery}
    - {queue: jobs, identity: {target_id: "{any:body.0}"}, acquire: on_delivery}
    - {queue: mails, fence: off}
    - {queue: "*", when: {header.task: own}, identity: {target_id: "{queue}"}}
`

func withTask(v Value) func(string) Value { return func(string) Value { return v } }

func TestFirstRuleForTheKindOfAJobDecides(t *testing.T) {
	p, err := Parse([]byte(rulesByKind), ParseOptions{})
	require.NoError(t, err)
	require.NoError(t, bySchema(compiled(t), rulesByKind))

	for name, c := range map[string]struct{ queue, task, kind, body, target string }{
		"a header":                {queue: "jobs", task: "tasks.ship", body: `[7]`, target: "order:7"},
		"a pattern":               {queue: "jobs", task: "orders.pack", body: `[7]`, target: "order:7"},
		"two conditions":          {queue: "jobs", kind: "invoice", body: `[2, 7]`, target: "order:7"},
		"one of two conditions":   {queue: "jobs", kind: "invoice", body: `[3, 7]`, target: "3"},
		"a field":                 {queue: "jobs", kind: "report", body: `{"kind": "nightly run"}`, target: "report"},
		"another kind":            {queue: "jobs", task: "tasks.shipment", body: `[7]`, target: "7"},
		"a kind without a lease":  {queue: "jobs", task: "tasks.ping", body: `[7]`},
		"another queue":           {queue: "mails", kind: "welcome", body: `[7]`, target: "user:7"},
		"the rest of that queue":  {queue: "mails", task: "own", body: `[7]`},
		"a kind that has no rule": {queue: "other", kind: "welcome", body: `[7]`},
	} {
		job := Delivery{Queue: c.queue, Type: c.kind, Body: []byte(c.body), Header: withTask(Value{Kind: Text, Text: c.task})}

		d, err := p.ResolveAck(job)

		require.NoError(t, err, name)
		assert.Equal(t, c.target, d.Identity.TargetID, name)
		assert.Equal(t, c.target == "", d.Verdict == Off, name)
	}
}

func TestQueueHasTheTraitsOfAllItsKinds(t *testing.T) {
	p, err := Parse([]byte(rulesByKind), ParseOptions{})
	require.NoError(t, err)

	assert.True(t, p.OnDelivery("jobs") && p.AcksFenced("jobs") && p.Requeues("jobs"))
	assert.False(t, p.Requeues("mails"))
	assert.True(t, p.AcksFenced("other") && !p.OnDelivery("other"))

	ping, _ := p.ResolveAck(Delivery{Queue: "jobs", Header: withTask(Value{Kind: Text, Text: "tasks.ping"})})
	assert.Equal(t, 5, ping.LookAhead, "a job without a lease must not end the look-ahead of its consumer")
}

func TestJobOfAnUnclearKindGetsNoOtherKindsLease(t *testing.T) {
	p, err := Parse([]byte(rulesByKind), ParseOptions{})
	require.NoError(t, err)

	d, err := p.ResolveAck(Delivery{Queue: "jobs", Body: []byte(`[7]`), Header: withTask(Value{Kind: Repeated})})

	require.EqualError(t, err, "rabbit.acks[0]: when: {header.task} occurs more than once")
	assert.Equal(t, Deny, d.Verdict)
}

func TestWrongRulesForKindsAreRefused(t *testing.T) {
	const byWorker, onDelivery = "identity: {target_id: a}", "identity: {target_id: a}, acquire: on_delivery"
	for rules, problem := range map[string]string{
		`{queue: q, when: ship, fence: off}`:                                                           "must map 1 to 8 sources",
		`{queue: q, when: {task: ship}, fence: off}`:                                                   `"task" is not a valid source for a job`,
		`{queue: q, when: {type: a, type: b}, fence: off}`:                                             "is listed twice",
		`{queue: q, when: {body..a: b}, fence: off}`:                                                   "empty segment",
		`{queue: q, when: {body.a: b}, ` + byWorker + `}`:                                              "reads the message body",
		`{queue: q, fence: off}, {queue: q, when: {type: a}, fence: off}`:                              "is never reached",
		`{queue: q, when: {type: [a, b]}, fence: off}, {queue: q, when: {type: a}, fence: off}`:        "is never reached",
		`{queue: "a*", when: {type: a}, ` + onDelivery + `}, {queue: "*b", ` + byWorker + `}`:          "both rules must use acquire: on_delivery",
		`{queue: q, when: {header.a: a}, ` + byWorker + `}, {queue: q, ` + onDelivery + `}`:            "both rules must use acquire: on_delivery",
		`{queue: q, when: {body.a: b}, fence: off}, {queue: q, when: {header.a: a}, ` + byWorker + `}`: "both rules must use acquire: on_delivery",
	} {
		_, err := Parse([]byte("version: 2\nrabbit: {acks: ["+rules+"]}"), ParseOptions{})

		assert.ErrorContains(t, err, problem, rules)
	}
}

func TestPatternsOverlapIfANameMatchesBoth(t *testing.T) {
	const longestPattern = 4
	names := []string{""}
	for i := 0; len(names[i]) < 2*longestPattern; i++ {
		names = append(names, names[i]+"a", names[i]+"b")
	}
	r := rand.New(rand.NewPCG(7, 4))
	randomGlob := func() Glob {
		text := make([]byte, r.IntN(longestPattern+1))
		for i := range text {
			text[i] = "ab*?"[r.IntN(4)]
		}
		g, err := ParseGlob(string(text))
		require.NoError(t, err)
		return g
	}

	for range 2000 {
		a, b := randomGlob(), randomGlob()
		common := slices.ContainsFunc(names, func(name string) bool { return a.Match(name) && b.Match(name) })
		assert.Equal(t, common, a.overlaps(b), "%q and %q", a, b)
	}
}

func TestRulesReadEachSourceOfAJobOnce(t *testing.T) {
	p, err := Parse([]byte(`version: 2
rabbit:
  acks:
    - {queue: jobs, when: {header.version: 2, header.kind: a}, fence: off}
    - {queue: jobs, when: {header.version: 2, header.kind: b}, fence: off}
`), ParseOptions{})
	require.NoError(t, err)
	var read []string

	_, err = p.ResolveAck(Delivery{Queue: "jobs", Header: func(name string) Value {
		read = append(read, name)
		return Value{Kind: Integer, Text: "2"}
	}})

	require.NoError(t, err)
	assert.Equal(t, []string{"version", "kind"}, read)
}
