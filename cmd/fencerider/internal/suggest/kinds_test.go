package suggest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/leaseclient"
)

// lines turns the steps of a script that semicolons separate into lines.
func lines(script string) string { return strings.ReplaceAll(script, ";", "\n") }

// keyOfTask returns the target of a Celery task under a policy; empty for no lease.
func keyOfTask(t *testing.T, text, task, arguments string, parameters ...string) string {
	t.Helper()
	header := func(name string) policy.Value {
		return map[string]policy.Value{
			"task": {Kind: policy.Text, Text: task}, "fencerider-parameters": {Kind: policy.Text, Text: strings.Join(parameters, ",")},
		}[name]
	}
	d, _ := newWorker(t, text).policy.ResolveAck(policy.Delivery{Queue: "jobs", Header: header, Body: []byte("[" + arguments + ",{}]")})
	return d.Identity.TargetID
}

const fourTasks = `task shop.ship;job [["%"],{}];ack;task shop.invoice;job [["c%","%"],{}];ack;` +
	`task shop.welcome;job [["%"],{}];ack;task shop.nightly;job [[],{}];ack`

func TestEachKindOfJobHasItsKey(t *testing.T) {
	text := suggested(t, lines(fourTasks), 4, "ship=order:body.0.0", "invoice=order:{body.0.1}", "shop.welcome=user:body.0.0", "nightly")

	assert.Equal(t, "order:7", keyOfTask(t, text, "shop.ship", "[7]"))
	assert.Equal(t, "order:7", keyOfTask(t, text, "shop.invoice", "[3,7]"))
	assert.Equal(t, "user:7", keyOfTask(t, text, "shop.welcome", "[7]"))
	assert.Equal(t, "shop.nightly", keyOfTask(t, text, "shop.nightly", "[]"))
	assert.Empty(t, keyOfTask(t, text, "shop.unseen", "[7]"))
	assert.Contains(t, Report(text), `# Kind: "shop.invoice" in queue "jobs": key order:body.0.1, 4 distinct values.
# Kind: "shop.nightly" in queue "jobs": key header.task, 1 distinct value.
# Kind: "shop.ship" in queue "jobs": key order:body.0.0, 4 distinct values.
# Kind: "shop.welcome" in queue "jobs": key user:body.0.0, 4 distinct values.
# Serialized: `)
}

func TestKeyOfAKindComesBeforeThatOfAllJobs(t *testing.T) {
	text := suggested(t, lines(fourTasks), 4, "body.0.0", "header.task", "*.inv*=body.0.1")

	assert.Equal(t, "7", keyOfTask(t, text, "shop.invoice", "[3,7]"))
	assert.Equal(t, "7", keyOfTask(t, text, "unseen.invitation", "[3,7]"), "the pattern is kept")
	assert.Equal(t, "3", keyOfTask(t, text, "shop.unseen", "[3,7]"))
	assert.Equal(t, "shop.hourly", keyOfTask(t, text, "shop.hourly", "[]"))
	assert.Contains(t, text, "Equal values share a lease")
}

func TestKindsGetTheirOwnRulesWhereOneRuleWouldMisreadThem(t *testing.T) {
	text := suggested(t, lines(`task ship;job [["%","c%"],{}];write db r% {"order":"%"};ack;`+
		`task invoice;job [["c%","%"],{}];write db r% {"order":"%"};ack`), 4, "order")

	assert.Equal(t, "7", keyOfTask(t, text, "ship", "[7,3]"))
	assert.Equal(t, "7", keyOfTask(t, text, "invoice", "[3,7]"))
	assert.NotContains(t, text, "Can overlap")
}

func TestKeysByKindAndPrefix(t *testing.T) {
	const (
		order = `type order.placed;job {"id":"%"};`
		user  = `type user.joined;job {"id":"%"};`
		both  = "placed=order:id joined=user:id"
	)
	for name, c := range map[string]struct{ keys, script, has, lacks string }{
		"the property type": {both, order + "ack;" + user, `when: {"type": "order.placed"}|"user:{any:body.id}"`, "No lease"},
		"a kind that only one of like queues has shown": {both, "queue jobs-1;" + order + "ack;queue jobs-2;" + user,
			`queue: "jobs-*"|when: {"type": "order.placed"}|when: {"type": "user.joined"}`, `queue: "jobs-1"`},
		"a field":  {"ship=id", `job {"kind":"ship","id":"%"};`, `when: {"body.kind": "ship"}`, "No lease"},
		"a header": {"Ship=id", `header type App\Ship;job {"id":"%"};`, `when: {"header.type": "App\\\\Ship"}`, "No lease"},
		"things alone": {"order:order_id user:user_id", `job {"order_id":"%"};ack;job {"user_id":"%"};`,
			`["order:{any:body.order_id}", "user:{any:body.user_id}"]|jobs with body.user_id in queue "jobs": key user:body.user_id, 4`, "when"},
		"a kind without a key": {"placed=id", order + "ack;" + user,
			`"user.joined" in queue "jobs": no lease|--key placed=id --key user.joined=body.id |--key user.joined=type `, "Can overlap"},
		"an unknown kind":           {"refund=id", order, `No observed job matches --key "refund=id"|Kind: "order.placed"`, "version"},
		"a misspelt kind":           {"plcaed=id", order, `is called "plcaed"; did you mean order.placed?`, "--key"},
		"a kind named as a field":   {"backup", `task backup;job [[],{}];write db r% {"backup":"done"};`, "{any:header.task}", "No lease"},
		"a keyword named task":      {"task", `celery;job [[],{"task":"%"}];`, "{any:body.1.task}", "any:header.task"},
		"a field named type":        {"type", `type placed;job {"type":"12%"};`, "{any:body.type}", "any:type"},
		"writes of each thing":      {both, order + "write orders % {};ack;" + user + "write users % {};", `"order:{any:doc._id}"|"user:{any:doc._id}"`, "in_hand"},
		"one field for two things":  {both, "consumes jobs 4;" + order + "write db % {};ack;" + user + "write db % {};", `Not fenced: database "db"`, "any:doc"},
		"both things at the worker": {both, order + user + "write db % {};", `Not fenced: database "db"`, "any:doc"},
		"one thing alone, too": {both, order + user + `write db % {};ack;type order.placed;job {"id":"2%"};write db 2% {};`,
			`"order:{any:doc._id}"`, "Not fenced"},
	} {
		t.Run(name, func(t *testing.T) {
			text := suggested(t, lines(c.script)+"ack", 4, strings.Fields(c.keys)...)

			for has := range strings.SplitSeq(c.has, "|") {
				assert.Contains(t, text, has)
			}
			assert.NotContains(t, text, c.lacks)
		})
	}
}

func TestRareKindIsNotDisplacedByOthersOfItsForm(t *testing.T) {
	w := newWorker(t, "")
	w.play(lines(`task rare;job [["%"]];ack`), "once")
	for n := range 20 * traffic.MaxKinds {
		w.play(lines(fmt.Sprintf(`task t%d;job [["%%"]];ack`, n%(traffic.MaxKinds-1))), fmt.Sprint("order", n))
	}
	report := Report(Policy(w.seen.Samples(), "body.0.0"))
	require.Equal(t, traffic.MaxKinds, strings.Count(report, "# Kind: "))
	assert.NotContains(t, report, "INCOMPLETE")

	w.play(lines(`task further;job [["%"]];ack`), "once")

	assert.Contains(t, Policy(w.seen.Samples(), "body.0.0"), "INCOMPLETE")
}

func TestIDIsNotRecordedAsKindName(t *testing.T) {
	text := suggested(t, lines(`job {"job":"17%","order":"%"};ack`), 4, "order")

	assert.Contains(t, text, "Kind: jobs with body.order")
}

func TestLeaseWithOtherPrefixDoesNotAllowWrite(t *testing.T) {
	const script = `consumes jobs 4;type placed;job {"id":"%"};write orders % {};ack;type joined;job {"id":"%"};ack`
	w := newWorker(t, suggested(t, lines(script), 4, "placed=order:id", "joined=user:id"))

	w.play(lines(`type joined;job {"id":"%"}`), "7")

	assert.Equal(t, leaseclient.CodeLost, w.write("orders", "7", "{}"))
}

func TestNamedKeyAlsoCountsAsAKeywordArgument(t *testing.T) {
	const byPosition = `task ship;job [["%"],{}];write db r% {"order_id":"%"};ack`
	for _, keys := range []string{"order_id", "ship=order_id", "body.0.0 order_id", "ship=body.0.0 ship=body.1.order_id"} {
		text := suggested(t, lines(byPosition), 4, strings.Fields(keys)...)

		assert.Equal(t, "7", keyOfTask(t, text, "ship", `[7]`), keys)
		assert.Equal(t, "7", keyOfTask(t, text, "ship", `[],{"order_id":7}`), keys)
		assert.Equal(t, "7", keyOfTask(t, text, "ship", `["result"],{"order_id":7}`), keys)
	}
	assert.Contains(t, suggested(t, lines(byPosition), 4, "body.0.0", "ordr_id"), `No observed job matches --key "ordr_id"`)
}

const namedTasks = `task ship;parameters order_id;job [["%"],{}];ack;` +
	`task invoice;parameters user,order_id;job [["u%","i%"],{}];ack;task mail;parameters to;job [["m%"],{}];ack`

func TestKeyIsFoundByTheNameOfItsParameter(t *testing.T) {
	for key, target := range map[string]string{"order_id": "7", "order:order_id": "order:7"} {
		text := suggested(t, lines(namedTasks), 4, key)

		assert.Equal(t, target, keyOfTask(t, text, "ship", `[7],{}`, "order_id"), text)
		assert.Equal(t, target, keyOfTask(t, text, "ship", `[],{"order_id":7}`), text)
		assert.Equal(t, target, keyOfTask(t, text, "invoice", `[3,7],{}`, "user", "order_id"), text)
		assert.Empty(t, keyOfTask(t, text, "mail", `[7],{}`, "to"), text)
		assert.Contains(t, text, `"mail" in queue "jobs": no lease`)
	}
}

func TestKnownPositionServesCallsThatWereNotObserved(t *testing.T) {
	const named, unnamed = `task ship;parameters order_id;job [["%"],{}];`, `task ship;job [["%"],{}];`
	const writes = `write db r% {"order_id":"%"};ack;`
	for script, keys := range map[string][]string{
		named + writes:                    {"order_id"},
		named + writes + unnamed + writes: {"order_id"},
		named + "ack":                     {"order_id", "body.0.0"},
	} {
		text := suggested(t, lines(script), 4, keys...)

		assert.Equal(t, "7", keyOfTask(t, text, "ship", `[7],{}`), text)
		assert.Equal(t, "7", keyOfTask(t, text, "unseen", `[7],{}`, "number"), text)
		assert.Equal(t, "7", keyOfTask(t, text, "unseen", `[],{"order_id":7}`), text)
	}
}

func TestWritesShowAKeyInATuple(t *testing.T) {
	text := suggested(t, lines(`task ship;job [[["%",3]],{}];write db r% {"order_id":"%"};ack`), 4, "order_id")

	assert.Equal(t, "7", keyOfTask(t, text, "ship", `[[7,3]],{}`), text)
	assert.Contains(t, text, "4 writes are fenced")
}

func TestProducersWithAndWithoutParameterNamesGetLeases(t *testing.T) {
	const unnamed = `;task ship;job [["b%"],{}];write db b% {"order_id":"b%"};ack`

	text := suggested(t, lines(namedTasks+unnamed), 4, "order_id")

	assert.Equal(t, "7", keyOfTask(t, text, "ship", `[7],{}`), text)
}

func TestNoItemOfAChunkAndNoAddressIsOfferedAsAKey(t *testing.T) {
	const others = `;task celery.starmap;job [[],{"it":[["c%"]]}];write db c% {"order_id":"c%"};ack;` +
		`task notify;job [[{"ann@%.example.org":"n%"}],{}];write db n% {"order_id":"n%"};ack;` +
		`task ship_all;job [[["a%","z%"]],{}];write db a% {"order_id":"a%"};write db z% {"order_id":"z%"};ack`

	text := suggested(t, lines(namedTasks+others), 4, "order_id")

	assert.NotRegexp(t, `body\.1\.it|body\.0\.0\.0|ann@`, text)
	assert.NotContains(t, suggested(t, lines(namedTasks+others), 4, "misspelt"), "ann@")
}

func TestKeywordOfALaterKeyIsReadAfterThePositionOfTheFirst(t *testing.T) {
	const sampled = `task ship;parameters order_id;job [["%"],{}];write db r% {"order_id":"%"};ack;` +
		`task bill;job [[],{"customer_id":"c%"}];write customers c% {"customer_id":"c%"};ack`
	text := suggested(t, lines(sampled), 4, "order_id", "customer_id")

	target := keyOfTask(t, text, "ship", `[7],{"customer_id":"c1"}`, "order_id")

	assert.Equal(t, "7", target, text)
}

func TestKeywordIsReadBeforeAnyPosition(t *testing.T) {
	const writes, byKeyword = `;write db r% {"order_id":"%"};ack;`, `task ship;job [[],{"order_id":"%"}]`
	for name, c := range map[string]struct{ sampled, previousResult string }{
		"a named position": {`task ship;parameters order_id;job [["%"],{}]` + writes + byKeyword, `"result"`},
		"two positions":    {`task ship;job [["%"],{}]` + writes + `task bill;job [["u%","%"],{}]`, `"result","other"`},
		"a dictionary":     {`task ship;job [[{"order_id":"%"}],{}]` + writes + byKeyword, `{"order_id":"other"}`},
	} {
		text := suggested(t, lines(c.sampled+writes+"ack"), 4, "order_id")

		link := keyOfTask(t, text, "link", `[`+c.previousResult+`],{"order_id":7}`, "result")

		assert.Equal(t, "7", link, "%s:\n%s", name, text)
	}
}

func TestUsersKeyIsReadBeforeAnotherTasksKeyword(t *testing.T) {
	const writes = `;write db r% {"order_id":"%"};ack;`
	const ship, refund = `task ship;job [["%"],{}]` + writes, `task refund;job [[],{"ref":"%"}]` + writes
	shipFirst, refundFirst := suggested(t, lines(ship+refund[:len(refund)-1]), 4, "order_id"), suggested(t, lines(refund+ship[:len(ship)-1]), 4, "order_id")

	assert.Equal(t, "7", keyOfTask(t, shipFirst, "ship", `[7],{"ref":"po-1"}`, ""), shipFirst)
	for _, text := range []string{shipFirst, refundFirst} {
		assert.Equal(t, "7", keyOfTask(t, text, "ship", `[],{"order_id":7,"ref":"po-1"}`, ""), text)
	}
}

func TestEachTaskReadsItsOwnKeySourceFirst(t *testing.T) {
	const writes = `;write db r% {"order_id":"%"};ack`
	const ship, refund = `task ship;job [["%"],{}]` + writes, `task refund;job [[],{"ref":"%"}]` + writes

	text := suggested(t, lines(ship+";"+refund), 4, "order_id")

	assert.Equal(t, "7", keyOfTask(t, text, "refund", `["done"],{"ref":7}`, ""), "a link of a chain:\n%s", text)
	assert.Equal(t, "7", keyOfTask(t, text, "refund", `[7],{}`, ""), text)
	assert.Equal(t, "7", keyOfTask(t, text, "ship", `[7],{"ref":"po-1"}`, ""), text)
}
