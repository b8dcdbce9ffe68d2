package operations

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/control"
)

var (
	advisedLine = regexp.MustCompile("; alternatively, add `(.+)` (?:in|at) (.+?)( that matches only these writes)?, which weakens fencing: .+$")
	advisedCopy = regexp.MustCompile("insert a copy of (\\S+) above that rule; in the copy, remove the key field and set `(.+)`$")
)

// followAdvice edits harness.KeyedPolicy as some advice says. selector is the part of a new rule that selects the refused write.
func followAdvice(t *testing.T, advice, selector string) string {
	t.Helper()
	if m := advisedCopy.FindStringSubmatch(advice); m != nil {
		return strings.Replace(harness.KeyedPolicy, "# before "+m[1], `- {queue: "*-jobs", `+m[2]+"}", 1)
	}
	m := advisedLine.FindStringSubmatch(advice)
	require.NotNil(t, m, advice)
	line, place, isRule := m[1], m[2], m[3] != ""
	if isRule {
		line = "- {" + selector + ", " + line + "}"
	}
	return strings.Replace(harness.KeyedPolicy, "# "+place, line, 1)
}

// advisedWrite makes a write, and reports whether its server has it. The write names a lease unless that is empty.
type advisedWrite func(s *harness.Sidecar, lease string) bool

// advisedDocument creates a document, or changes one that has some stored fields.
func advisedDocument(id, stored, fields string) advisedWrite {
	return func(s *harness.Sidecar, lease string) bool {
		w, rev := s.World, ""
		if stored != "" {
			_, _ = w.Do(w.CouchURLWithoutAuth(), http.MethodPut, "/"+id, stored) // the second call meets a conflict
			rev = fmt.Sprint("?rev=", w.Get(id)["_rev"])
		}
		r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/"+id+rev, strings.NewReader(fields))
		require.NoError(w.T, err)
		w.SetCredentials(r)
		r.Header.Set("Content-Type", "application/json")
		if lease != "" {
			r.Header.Set("Fencerider-Lease", lease)
		}
		a, err := w.Send(r)
		require.NoError(w.T, err)
		return a.Code == http.StatusCreated && w.Get(id)["_rev"] == a.JSON()["rev"]
	}
}

func advisedMessage(exchange, body string) advisedWrite {
	return func(s *harness.Sidecar, lease string) bool {
		message := amqp091.Publishing{Body: []byte(body + "\n")} // a message with its job's body would pass as a retry
		if lease != "" {
			message.Headers = amqp091.Table{"x-fencerider-lease": lease}
		}
		confirm, err := s.Worker().Channel.PublishWithDeferredConfirm(exchange, s.World.Queue, false, false, message)
		return err == nil && confirm.Wait()
	}
}

// adviceOf returns the advice in a sidecar's status.
func adviceOf(s *harness.Sidecar) []string {
	var status control.Status
	_, out := harness.RunSocketCommand(s, "status --json")
	require.NoError(s.World.T, json.NewDecoder(strings.NewReader(out)).Decode(&status), out)
	return status.Hints
}

func TestFollowingAdviceLetsTheWritePassWithStatedTradeoff(t *testing.T) {
	t.Parallel()
	const x, y, keyless, byPosition = `{"t":"x"}`, `{"t":"y"}`, `{}`, `[[100,"X"],{},{}]`
	put, publish := advisedDocument, advisedMessage
	ofX, ofY, ofNone := put("fenced-a", "", x), put("fenced-a", "", y), put("fenced-a", "", keyless)
	task := amqp091.Table{"task": "tasks.ship", "id": "1"}
	for name, c := range map[string]struct {
		// job is x if it is empty. So is rival, which is a job of the key that the write touches.
		job, rival string
		headers    amqp091.Table
		named      bool
		write      advisedWrite
		says       string
		// The user corrects a typo, which replaces one text by another, or changes the job or the write. Otherwise the user
		// changes the policy as the advice says.
		typo     []string
		newJob   string
		newWrite advisedWrite
		selector string
	}{
		"a document of another key":    {write: ofY, rival: y, says: "`acquire: on_write` in couch.rules[0]"},
		"a message of another key":     {write: publish("", y), rival: y, says: "`acquire: on_write` in rabbit.rules[0]"},
		"a new document without a key": {write: ofNone, says: "`unidentified: pass` in couch.rules[0]"},
		"a message without a key":      {write: publish("", keyless), says: "`unidentified: pass` in rabbit.rules[0]"},
		"a change without a key":       {write: put("fenced-a", keyless, keyless), says: "`fence: off`", selector: `database: "*", documents: fenced-a`},
		"a document without a rule":    {write: put("other", "", x), says: "`fence: off`", selector: `database: "*", documents: other`},
		"a message without a rule":     {write: publish("amq.direct", x), says: "`fence: off`", selector: `exchange: amq.direct`},
		"a change of another's":        {write: put("fenced-a", y, x), rival: y, says: "`locks: shared`"},
		"a job without a key":          {job: keyless, write: ofX, says: "`unleased_writes: pass`"},

		"named, a document of another key": {named: true, write: ofY, rival: y, says: "`acquire: on_write`"},
		"named, a message of another key":  {named: true, write: publish("", y), rival: y, says: "`acquire: on_write`"},
		"named, without a key":             {named: true, write: ofNone, says: "`unidentified: pass`"},
		"named, without a rule":            {named: true, write: put("other", "", x), says: "`fence: off`", selector: `database: "*", documents: other`},
		"named, a change of another's":     {named: true, write: put("fenced-a", y, x), rival: y, says: "`locks: shared`"},

		"a key by position":    {job: byPosition, headers: task, write: ofX, says: "fencerider.install(app)"},
		"a key in an envelope": {job: `{"a":"x","data":{"t":"x"}}`, write: publish("", x), says: `key: "data.t"`},
		"a key in kwargs":      {job: `{"kwargs":{"t":"x"}}`, write: ofX, says: "{any:body.kwargs.t}"},
		"keys in a list":       {job: `{"all":["x","y"]}`, write: ofX, says: "one job for each key"},
		"a key in a header":    {job: keyless, headers: amqp091.Table{"order": "x"}, write: ofX, says: "at header.order"},

		"the call gets a keyword":   {job: byPosition, headers: task, write: ofX, says: "as a keyword argument", newJob: `[[100],{"t":"x"},{}]`},
		"the job gets a key":        {job: keyless, write: ofX, says: "t is absent; put the same key in the job and its writes", newJob: x},
		"another job writes":        {write: ofY, rival: y, says: "a job with the same key", newJob: y},
		"the new write gets a key":  {write: ofNone, says: "include the job's key in the document or message", newWrite: ofX},
		"the change gets a key":     {write: put("fenced-a", keyless, keyless), says: "include the job's key in the write", newWrite: put("fenced-a", keyless, x)},
		"the key gets its document": {write: put("fenced-b", y, x), says: "each document is written under only one key", newWrite: ofX},

		"a misspelt queue":    {typo: []string{"*-jobs", "*-job"}, write: ofX, says: "rabbit.acks[0] has not found a key in any job"},
		"a misspelt field":    {typo: []string{"doc.t", "doc.u"}, write: ofX, says: "couch.rules[0] has not found a valid key"},
		"a misspelt document": {typo: []string{"fenced-", "fence-"}, write: ofX, says: "couch.rules[0] has not matched any write"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartWithPolicy(t, strings.NewReplacer(c.typo...).Replace(harness.KeyedPolicy))
			w, queue := s.World, s.World.Queue+"-jobs"
			_, err := w.Channel.QueueDeclare(queue, true, false, false, false, nil)
			require.NoError(t, err)
			t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue, false, false, false) })
			_, jobs := harness.StartConsumer(s, queue, 4)
			send := func(body string, headers amqp091.Table) {
				require.NoError(t, w.Channel.Publish("", queue, false, false, amqp091.Publishing{Body: []byte(body), Headers: headers}))
			}
			run := func(body string, write advisedWrite) (amqp091.Delivery, bool) {
				send(body, c.headers)
				job, lease := harness.AwaitJob(w, jobs), ""
				if c.named {
					lease = fmt.Sprint(job.Headers["x-fencerider-job-lease"])
				}
				return job, write(s, lease)
			}
			if c.typo == nil {
				const first = `{"t":"first"}`
				job, passed := run(first, put("fenced-first", "", first))
				require.True(t, passed && publish("", first)(s, ""), "each rule is spelt right")
				require.NoError(t, job.Ack(false))
				harness.WaitForCommandOutput(s, "status", "no lease is held")
			}

			job, passed := run(cmp.Or(c.job, x), c.write)
			require.False(t, passed, "the write passes at once")
			harness.WaitForCommandOutput(s, "status", "how to fix the refused writes", c.says)
			advice := adviceOf(s)[0]
			require.NoError(t, job.Ack(false))
			leasetest.Eventually(t, "the log has the advice", func() bool { return strings.Contains(s.Logs(), "apply the suggested fix") })

			changed, paysPrice := harness.KeyedPolicy, false
			if c.newWrite != nil {
				c.write = c.newWrite
			} else if c.typo == nil && c.newJob == "" {
				changed, paysPrice = followAdvice(t, advice, c.selector), true
			}
			harness.MustWrite(t, w.Policy, changed)
			code, out := harness.RunSocketCommand(s, "reload")
			require.Zero(t, code, out)
			assert.NotContains(t, out, "now use different locks")
			_, passed = run(cmp.Or(c.newJob, c.job, x), c.write)
			require.True(t, passed, "the write passes after this advice: %s", advice)
			assert.Empty(t, adviceOf(s))

			send(cmp.Or(c.rival, x), nil)
			overlaps := false
			leasetest.Eventually(t, "the rival runs or waits", func() bool {
				select {
				case _, overlaps = <-jobs:
					return true
				default:
					return harness.StatusHas(s, "an earlier job for")
				}
			})
			assert.Equal(t, paysPrice && strings.Contains(advice, "at the same time"), overlaps, advice)
		})
	}
}

func TestIntendedRefusalSuggestsNoPolicyChange(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, harness.HintedPolicy)
	refused := func(body string) bool {
		a, err := s.Put("fenced-"+leaseclient.NewID("doc"), body)
		return err == nil && a.Code == http.StatusForbidden
	}
	require.True(t, refused(`{"t":"x"}`), "without a job")

	lost := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"x"}`)
	s.World.InvalidateLease((*policy.Policy)(nil).Complete(leaseclient.Identity{TargetID: "x"}), leaseclient.StateRevoked)
	harness.WaitForJobStatus(s, " stale for ")
	require.True(t, refused(`{"t":"x"}`) && refused(`{"t":"y"}`) && refused(`{}`), "by a stale attempt")
	require.False(t, advisedDocument("fenced-a", "", `{}`)(s, fmt.Sprint(lost.Headers["x-fencerider-job-lease"])), "under its name")

	assert.Empty(t, adviceOf(s))
}

func TestObserveModeGivesTheAdviceOfEnforcing(t *testing.T) {
	t.Parallel()
	const x, y, keyless = `{"t":"x"}`, `{"t":"y"}`, `{}`
	trial := func(mode string) (s *harness.Sidecar, status control.Status) {
		s = harness.StartWithPolicy(t, harness.KeyedPolicy, "FENCERIDER_MODE="+mode)
		harness.TakeFromNewQueue(t, s, "-a-jobs", x)
		for n, fields := range []string{x, y, keyless} {
			advisedDocument(fmt.Sprint("fenced-", n), "", fields)(s, "")
			advisedMessage("", fields)(s, "")
		}
		advisedDocument("fenced-of-y", y, x)(s, "")
		advisedDocument("other", "", x)(s, "")

		takeTask(s, "tasks.bill", `[["z"],{},{}]`)
		advisedDocument("fenced-z", "", `{"t":"z"}`)(s, "")

		waitForLogs(t, s, "are running without a lease", "tasks.bill", "t is not a keyword argument")
		waitForLogs(t, s, "apply the suggested fix", "tasks.bill contains the write's key")
		_, out := harness.RunSocketCommand(s, "status --json")
		require.NoError(t, json.NewDecoder(strings.NewReader(out)).Decode(&status), out)
		require.Len(t, status.Unleased, 1)
		assert.Equal(t, "tasks.bill", status.Unleased[0].Kind)
		return s, status
	}

	_, enforced := trial("enforce")
	s, observed := trial("observe")

	assert.Len(t, enforced.Hints, 7)
	assert.Equal(t, enforced.Hints, observed.Hints)
	assert.Empty(t, observed.LostResults)
	assert.Equal(t, "z", s.World.Get("fenced-z")["t"])
}

func TestObserveModeNamesWritesThatNoRuleFences(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, `{version: 2, couch: {unmatched: pass}, rabbit: {unmatched: pass}}`, "FENCERIDER_MODE=observe")

	require.True(t, advisedDocument("a", "", `{}`)(s, "") && advisedMessage("", `{}`)(s, ""))

	waitForLogs(t, s, "a write was forwarded without a lease", "couch.unmatched")
	waitForLogs(t, s, "a write was forwarded without a lease", "rabbit.unmatched")
}

func TestObserveModePredictsThatUnleasedWritesPass(t *testing.T) {
	t.Parallel()
	for _, queue := range []string{"-jobs", "-without-a-rule"} {
		s := harness.StartWithPolicy(t, harness.KeyedPolicy+"unleased_writes: pass\n", "FENCERIDER_MODE=observe")
		harness.TakeFromNewQueue(t, s, queue, `{}`)

		require.True(t, advisedDocument("fenced-a", "", `{}`)(s, ""))

		waitForLogs(t, s, "a write was forwarded without a lease", "unleased_writes")
		assert.False(t, harness.StatusHas(s, "latest refusals"), queue)
	}
}

// takeTask gives the worker a Celery task from a new queue.
func takeTask(s *harness.Sidecar, task, body string) {
	w, queue := s.World, s.World.Queue+task+"-jobs"
	_, err := w.Channel.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue, false, false, false) })
	call := amqp091.Publishing{Body: []byte(body), Headers: amqp091.Table{"task": task, "id": task}}
	require.NoError(w.T, w.Channel.Publish("", queue, false, false, call))
	_, jobs := harness.StartConsumer(s, queue, 1)
	harness.AwaitJob(w, jobs)
}

func TestBuiltInCeleryTasksLogNoWarning(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, `{version: 2, rabbit: {acks: [{queue: "*-jobs", key: t}], unmatched: pass}}`)

	takeTask(s, "celery.backend_cleanup", `[[],{},{}]`)
	unlock := amqp091.Publishing{Headers: amqp091.Table{"task": "celery.chord_unlock", "id": "1"}}
	confirm, err := s.Worker().Channel.PublishWithDeferredConfirm("", s.World.Queue, false, false, unlock)
	require.NoError(t, err)
	require.True(t, confirm.Wait())
	takeTask(s, "celery.starmap", `[[],{},{}]`)

	waitForLogs(t, s, "are running without a lease", "celery.starmap")
	assert.NotContains(t, s.Logs(), "backend_cleanup")
	assert.NotContains(t, s.Logs(), "a write was forwarded without a lease")
}
