package suggest

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

func TestUserNamesTheKey(t *testing.T) {
	const order = `job {"order_id":"%"};`
	for name, c := range map[string]struct{ keys, script, has, lacks string }{
		"no writes":          {"order_id", order, "{any:body.order_id}|Serialized", "GUESS:"},
		"a keyword argument": {"order_id", `celery;job [[],{"order_id":"%"}];`, "{any:body.1.order_id}", "No lease"},
		"a position":         {"{body.0.0}", `celery;job [["%"]];`, "{any:body.0.0}", "No lease"},
		"names of parameters": {"order_id", `celery;parameters n,order_id;job [[1,"%"]];write db r% {"order_id":"%"};`,
			"{any:body.1.order_id}|{any:body.0.1}", "fencerider-parameters"},
		"named only by writes":   {"order_id", `job [[1,"%"]];write db r% {"order_id":"%"};`, "{any:body.0.1}|{any:doc.order_id}", "WEAK:"},
		"by name and position":   {"order_id", `job [["x"],{"order_id":"%"}];ack;job [["%"]];`, "by body.1.order_id or body.0.0.", "overlap"},
		"crossed positions":      {"order", `job ["%","y%"];write db r% {"order":"%"};ack;job ["x%","%","z%"];write db r% {"order":"%"};`, `Can overlap: queue "jobs"|--key KIND=NAME`, "Serialized"},
		"several spellings":      {"order_id", order + `job {"data":{"orderId":"2%"}};`, "body.order_id or body.data.orderId", "No lease"},
		"several keys":           {"order_id user", order + `job {"user":"2%"};`, "body.order_id or body.user", "No lease"},
		"a kind without the key": {"order_id", order + `job {"user":"2%"};`, "No lease|--key order_id --key body.user ", "any:body.user"},
		"one queue":              {"a jobs-2=b", `queue jobs-1;job {"a":"%"};queue jobs-2;job {"a":"%","b":"2%"};`, `"jobs-1" by body.a|"jobs-2" by body.b`, "jobs-*"},
		"a header":               {"cloudEvents:subject", "header cloudEvents:subject %;job {};", "{any:header.cloudEvents:subject}", "No lease"},
		"a slip":                 {"orderid", order, `No observed job matches --key "orderid"|fields: body.order_id`, "version"},
		"another queue":          {"other=order_id", order, `No observed job matches --key "other=order_id"`, "version"},
		"two meanings":           {"id", `job {"id":"j%","order":{"id":"%"}};`, "body.id and body.order.id", "version"},
		"auto-ack":               {"order_id", "auto-ack;" + order, `Not fenced: queue "jobs"|auto-ack`, "Serialized"},
		"a periodic task":        {"", order + "write db % {};ack;job {};write db 2% {};write db 3% {};", "Serialized|on_write", "fence: off"},
		"an API":                 {"order_id", order + `write db r% {"order_id":"%"};ack;write db settings {"_rev":"1-a"};`, "Weakly fenced", "fence: off"},
		"a time in a job": {"order_id", `queue jobs;job {"order_id":"%","scheduledAt":"x"};ack;queue placed;` + order + "write db % {};",
			`Serialized: queue "jobs"`, "No lease"},
		"a retry through a delay queue": {"order_id", "queue jobs;" + order + `publish - later {"order_id":"%"};ack;queue later;` + order +
			`publish - jobs {"order_id":"%"};ack;queue jobs;` + order, `Serialized: queue "jobs"|No lease: queue "later"`, "Not fenced"},
		"the routing key":         {"routing_key[1]", "key jobs.%;job {};", "{any:routing_key[1]}|Put the key in a header", "Not fenced"},
		"beside the routing key":  {"routing_key[1]", "key jobs.%;" + order, "{any:body.order_id}", "routing_key"},
		"NaN and a UUID of kombu": {"body.0.0", `celery;job [[{"__type__":"uuid","__value__":"%"},NaN]];`, "{any:body.0.0}", "Unreadable"},
		"pickle for some":         {"body.0.0", "celery;job [[\"%\"]];ack;job \x80\x04%;", "Unreadable: |task_serializer", "Symfony"},
		"an object of PHP":        {"order_id", `job O:5:"Order";`, "Unreadable: |Symfony", "Laravel"},
		"msgpack":                 {"order_id", "job \x81\xa1%;", "Unreadable: |in a header", "Celery"},
		"notes and no key":        {"", `job {"ref":"j%","order_id":"%"};write handled j% {};`, "No policy|--key body.order_id", "version"},
	} {
		t.Run(name, func(t *testing.T) {
			text := suggested(t, lines(c.script)+"ack", 4, strings.Fields(c.keys)...)

			for has := range strings.SplitSeq(c.has, "|") {
				assert.Contains(t, text, has)
			}
			assert.NotContains(t, withoutDesignRules(text), c.lacks)
		})
	}
}

// keysOfCommands returns the keys of each command that a suggestion offers, as a shell passes them.
func keysOfCommands(t *testing.T, text string) (all [][]string) {
	t.Helper()
	for line := range strings.Lines(text) {
		if arguments, ok := strings.CutPrefix(line, "#   fencerider policy suggest "); ok {
			words, err := exec.Command("sh", "-c", `printf '%s\n' `+arguments).Output()
			require.NoError(t, err, line)
			all = append(all, strings.Split(strings.TrimSuffix(strings.TrimPrefix(string(words), "--key\n"), "\n"), "\n--key\n"))
		}
	}
	return all
}

func TestAnyFieldOfAnyQueueCanBeTheKey(t *testing.T) {
	names := []string{
		"Order ID", "order.id", "3pl_id", "queue", "routing_key", "a=b", "a:b", "{a}", `a\b`, "it's", `"a"`, "a*", "#a", "-a", "${a}", "é ",
	}
	for i, field := range names {
		queue := strings.ReplaceAll(names[(i+1)%len(names)], "$", "") + "q"
		w := newWorker(t, "")
		w.play(lines(`queue other;job {"m":"%"};ack`), "x")
		w.next.Queue, w.next.RoutingKey = queue, queue
		job := func(value string) string { return fmt.Sprintf(`{%q:%q}`, field, value) }
		for _, value := range []string{"v1", "v2"} {
			w.job(job(value))
			w.play("ack", "")
		}
		offered := keysOfCommands(t, Policy(w.seen.Samples()))
		require.Len(t, offered, 2, "a command for each queue")

		for _, keys := range append(offered, []string{field}) {
			require.NoError(t, CheckKeys(keys))
			text := Policy(w.seen.Samples(), keys...)
			require.NotContains(t, text, NoPolicy, "%q", keys)
			if !strings.HasPrefix(keys[0], "other=") {
				d, _ := newWorker(t, text).policy.ResolveAck(policy.Delivery{Queue: queue, Body: []byte(job("seven"))})
				assert.Equal(t, "seven", d.Identity.TargetID, "%q\n%s", keys, text)
			}
		}
	}
}

func TestNamesOfFieldsDecideNothingOnceTheKeyIsNamed(t *testing.T) {
	suggestion := func(field string) string {
		w := newWorker(t, "")
		for n := range 4 {
			script := `consumes jobs 4;queue jobs;job {"args":[%],"FIELD":"x"};ack;queue placed;job {"args":[%]};publish e k {"FIELD":%};ack`
			w.play(strings.ReplaceAll(lines(script), "FIELD", field), fmt.Sprint(n+1))
		}
		return strings.ReplaceAll(Policy(w.seen.Samples(), "body.args.0"), "body."+field, "body.FIELD")
	}

	plain := suggestion("thing")

	assert.Contains(t, plain, "may be a counter")
	for _, field := range []string{"scheduledAt", "eta", "status", "job_id", "sequence", "tenant_id"} {
		assert.Equal(t, plain, suggestion(field), field)
	}
}

func TestRetryOfAJobIsNoSignOfLateWrites(t *testing.T) {
	const (
		job   = `job {"order_id":"%"};`
		retry = `publish - jobs {"order_id":"%"};` + job + "ack-first;"
		write = `write db % {"order_id":"%"};`
	)
	for name, script := range map[string]string{
		"before the first write": job + retry + write,
		"after the first write":  job + write + retry + write + write,
	} {
		t.Run(name, func(t *testing.T) {
			assert.NotContains(t, suggested(t, lines(script)+"ack", 4, "order_id"), "fenced: ")
		})
	}
}

func TestWriteOfTheNextKindOfJobIsNotLate(t *testing.T) {
	const job = `job {"order_id":"%"};write db % {};ack`

	text := suggested(t, lines("type placed;"+job+";type paid;"+job), 4, "order_id")

	assert.NotContains(t, text, "came after")
}

func TestLateWriteIsNotTakenForOneOfTheNextJob(t *testing.T) {
	const (
		job  = `job {"order":"%"};`
		log  = `write logs l {"order":"%"};`
		work = `write db r% {"order":"%"};`
	)
	for name, c := range map[string]struct {
		script string
		strict bool
	}{
		"the next job is prefetched": {job + job + log + work + "ack-first;" + log + log + work, false},
		"the only log is late":       {job + job + work + "ack-first;" + log + work, false},
		"the next job comes at once": {job + log + work + "ack;" + job + log + log + work, false},
		"no log is late":             {job + job + log + work + "ack-first;" + log + work, true},
		"the next step logs":         {job + work + "ack;" + job + log + work, true},
	} {
		t.Run(name, func(t *testing.T) {
			report := Report(suggested(t, lines("consumes jobs 50;"+c.script+"ack"), 4, "order"))

			assert.Equal(t, !c.strict, strings.Contains(report, `Weakly fenced: database "logs"`), report)
			assert.NotContains(t, report, "Not fenced")
			assert.NotContains(t, report, `database "db"`)
		})
	}
}

func TestLinesOfAReportFitATerminal(t *testing.T) {
	const width = 120
	report := Report(suggested(t, lines(`celery;job [["%"]];call prices ["%"];ack;reply-comes {};write db % {};subtask [];ack`), 4, "body.0.0"))

	require.Contains(t, report, "their own workflow_name")
	for line := range strings.SplitSeq(report, "\n") {
		assert.LessOrEqual(t, len(line), width, line)
	}
}

func TestKeyInsideATextCanBeNamed(t *testing.T) {
	const envelope = `{"message": "{\"order_id\": \"seven\"}"}`
	for key, body := range map[string]string{"order_id": envelope, "message.order_id": envelope, "body.before( )": "seven ship now"} {
		w := newWorker(t, "")
		w.job(body)

		text := Policy(w.seen.Samples(), key)

		d, _ := newWorker(t, text).policy.ResolveAck(policy.Delivery{Queue: "jobs", Body: []byte(body)})
		assert.Equal(t, "seven", d.Identity.TargetID, text)
	}
}

func TestDateStaysKeyOfItsKindDespiteLaterKey(t *testing.T) {
	const script = `task report;job [[{"__type__":"date","__value__":"%"}],{}];ack;task nightly;job [[],{}];ack`

	text := suggested(t, lines(script), 4, "body.0.0", "header.task")

	assert.Equal(t, "2030-01-02", keyOfTask(t, text, "report", `[{"__type__":"date","__value__":"2030-01-02"}]`))
	assert.Equal(t, "nightly", keyOfTask(t, text, "nightly", `[]`))
}

func TestUncertaintyDoesNotDisableFencing(t *testing.T) {
	const job = `job {"order":"%"};`
	for _, write := range []string{`write db % {};`, `write db shop:order:%:state {};`, `publish e k {"of":"%"};`} {
		secondWritesMore := "consumes jobs 1;" + job + write + "ack;" + job + write + write + "ack"
		text := suggested(t, lines(secondWritesMore), 4, "order")
		w := newWorker(t, text)

		w.play(lines(job+"ack;"+write+"ack"), "late")

		assert.Contains(t, text, "Weakly fenced")
		assert.NotContains(t, withoutDesignRules(text), "fence: off")
		assert.Empty(t, w.refused, text)
	}
}

func TestJobsWithoutALeaseMayWriteWhereOthersAreFenced(t *testing.T) {
	const ship = `queue jobs;task ship;job [["%"],{}];write db % {};ack`
	for name, c := range map[string]struct{ observed, later string }{
		"a new task":            {ship, `task refund;job [["%"],{}]`},
		"a new queue":           {ship, `queue mails;job {}`},
		"a queue without a key": {ship + ";queue mails;task mail;job {};ack", `queue mails;job {}`},
	} {
		w := newWorker(t, suggested(t, lines(c.observed), 4, "ship=body.0.0"))

		w.play(lines(c.later+";write db % {}"), "seven")

		assert.Empty(t, w.refused, name)
	}
}

func TestObserverFindsAKeyByPosition(t *testing.T) {
	w := newWorker(t, "{version: 2, rabbit: {acks: [{queue: jobs, key: id}]}, couch: {rules: [{database: db, key: id}]}}")
	w.next.Headers = map[string]string{"task": "ship", "id": "1", "fencerider-parameters": "amount,id"}

	w.job(`[[100, 7], {}, {}]`)

	assert.Empty(t, w.write("db", "a", `{"id": 7}`))
	assert.NotEmpty(t, w.write("db", "b", `{"id": 100}`))
}
