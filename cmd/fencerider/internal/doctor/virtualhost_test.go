package doctor

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// managedBroker returns the options for a management API with some queues and bindings, under a policy for the queues jobs.*.
// An empty list is refused, as for a user without permissions.
func managedBroker(t *testing.T, queues, bindings string) Options {
	t.Helper()
	return managedBrokerOf(t, "4.3.1", queues, bindings)
}

func managedBrokerOf(t *testing.T, version, queues, bindings string) Options {
	t.Helper()
	bodies := map[string]string{"/api/overview": `{"rabbitmq_version":"` + version + `"}`, "/api/queues/%2F": queues, "/api/bindings/%2F": bindings}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch body, known := bodies[r.URL.EscapedPath()]; {
		case !known:
			w.WriteHeader(http.StatusNotFound)
		case body == "":
			w.WriteHeader(http.StatusUnauthorized)
		default:
			_, _ = io.WriteString(w, body)
		}
	}))
	t.Cleanup(api.Close)
	management, err := url.Parse(api.URL)
	require.NoError(t, err)
	return Options{AMQP: &url.URL{}, Management: management, Policy: jobsWith(t, "")}
}

// summarize returns a line for each finding, with the end of its check's name, its state and its text.
func summarize(found []Finding) string {
	var lines []string
	for _, f := range found {
		lines = append(lines, f.Check[strings.LastIndex(f.Check, " ")+1:]+"="+string(f.State)+": "+f.Found)
	}
	return strings.Join(lines, "\n")
}

func TestDeadLetterQueueIsCountedAndNeedsNoDeadLetterExchange(t *testing.T) {
	const (
		toExchange = `{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx"}}`
		byKey      = `{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx","x-dead-letter-routing-key":"a"}}`
		toQueue    = `{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"jobs.dlq"}}`
		delays     = `{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx","x-message-ttl":5000}}`
		dlq        = `,{"name":"jobs.dlq","messages":3}`

		bound   = `{"source":"dlx","destination":"jobs.dlq","destination_type":"queue","routing_key":"a"}`
		foreign = `,{"source":"dlx","destination":"other.dlq","destination_type":"queue","routing_key":"b"}`
		chained = `{"source":"dlx","destination":"next","destination_type":"exchange"},` +
			`{"source":"next","destination":"dlx","destination_type":"exchange"},{"source":"next","destination":"jobs.dlq","destination_type":"queue"}`

		counted, needsThem = "jobs.dlq=warning: 3 messages", "jobs.dlq=warning: the queue has no dead-letter exchange.*"
	)
	for name, c := range map[string]struct{ queues, bindings, want string }{
		"behind an exchange":     {toExchange + dlq, bound, counted},
		"behind two exchanges":   {toExchange + dlq, chained, counted},
		"by its name":            {toQueue + dlq, "", counted},
		"beside another program": {byKey + dlq + `,{"name":"other.dlq","messages":9}`, bound + foreign, counted},
		"behind a pattern":       {byKey + dlq + `,{"name":"other.dlq","messages":9}`, strings.Replace(bound, `"a"`, `"#"`, 1) + foreign, counted},
		"its own dead letters":   {`{"name":"jobs.dlq","messages":3,"arguments":{"x-dead-letter-exchange":"dlx"}}` + "," + toExchange, bound, ""},
		"empty":                  {toExchange + `,{"name":"jobs.dlq","messages":0}`, bound, "jobs.dlq=ok: 0 messages"},
		"without statistics":     {toExchange + `,{"name":"jobs.dlq","messages":""}`, bound, "jobs.dlq=not checked: .*"},
		"a delay before a retry": {toExchange + `,{"name":"jobs.dlq","messages":3,"arguments":{"x-message-ttl":5}}`, bound, ""},
		"not bound":              {toExchange + dlq, "", needsThem},
		"with a worker":          {toExchange + `,{"name":"jobs.dlq","messages":3,"consumers":1}`, bound, needsThem},
		"jobs behind a delay":    {delays + dlq, bound, needsThem},
		"jobs behind a retry":    {strings.Replace(toExchange, "jobs.a", "retry", 1) + dlq, bound, needsThem},
	} {
		found := checkDeadLetters(t.Context(), managedBroker(t, "["+c.queues+"]", "["+c.bindings+"]"))

		assert.Regexp(t, "^"+c.want+"$", summarize(found), name)
	}
}

func TestDeadLetterQueueNeedsNoDeliveryLimit(t *testing.T) {
	o := managedBroker(t, `[{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"jobs.dlq"}},
		{"name":"jobs.dlq","type":"quorum"}]`, "[]")

	assert.Equal(t, OK, Worst(checkJobQueues(t.Context(), o)))
}

// A retry queue whose messages have their own expiration looks like a queue of jobs, and its receiver like one of dead letters.
func TestLowDeliveryLimitIsFoundBehindARetryQueue(t *testing.T) {
	const queues = `[{"name":"jobs.retry","arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"jobs.a"}},
		{"name":"jobs.a","type":"quorum","arguments":{"x-delivery-limit":2}}]`

	assert.Equal(t, Failed, Worst(checkJobQueues(t.Context(), managedBrokerOf(t, "4.2.0", queues, "[]"))))
	assert.Equal(t, Warning, Worst(checkJobQueues(t.Context(), managedBrokerOf(t, "4.3.1", queues, "[]"))))
}

func TestWithoutBindingsOnlyConsumedQueuesGetDeadLetterWarning(t *testing.T) {
	o := managedBroker(t, `[{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx"}},{"name":"jobs.dlq"},{"name":"jobs.b","consumers":1}]`, "")

	assert.Regexp(t, "^jobs.b=warning: .*\nletters=not checked: .*$", summarize(checkDeadLetters(t.Context(), o)))
}

func TestDeadLettersComeWithTheCommandThatListsThem(t *testing.T) {
	for jobs, command := range map[string]string{
		"jobs.a":     "`fencerider dead-letters list jobs.a`",
		"jobs.a; ls": "`fencerider dead-letters list` for the job queue",
	} {
		o := managedBroker(t, `[{"name":"`+jobs+`","arguments":{"x-dead-letter-exchange":"d"}},{"name":"`+jobs+`.dead","messages":1}]`, "[]")

		found := checkDeadLetters(t.Context(), o)

		require.Len(t, found, 1)
		assert.Equal(t, "1 message", found[0].Found)
		assert.Contains(t, found[0].Do, command)
		assert.Equal(t, OK, Worst(found), "the verdict of a strict check")
	}
}

func TestMissingPermissionsAreNotBlamedOnATag(t *testing.T) {
	for path, remedy := range map[string]string{"/": "set_permissions", "/other": "check the virtual host in"} {
		o := managedBroker(t, "", "")
		o.AMQP.Path = path

		found := checkJobQueues(t.Context(), o)

		require.Len(t, found, 1)
		assert.Contains(t, found[0].Found, "virtual host")
		assert.Contains(t, found[0].Do, remedy)
		assert.NotContains(t, found[0].Do, "monitoring")
	}
}

func TestDelayedRetriesOfRequeuedJobsGetAWarning(t *testing.T) {
	for fields, want := range map[string]string{
		`"arguments":{"x-delivery-limit":-1,"x-delayed-retry-type":"all"}`:                    "warning: .*delayed retries",
		`"effective_policy_definition":{"delivery-limit":-1,"delayed-retry-type":"returned"}`: "warning: .*delayed retries",
		`"arguments":{"x-delayed-retry-type":"all"}`:                                          "warning: .*is dropped; .*delayed retries",
		`"arguments":{"x-delivery-limit":-1,"x-delayed-retry-type":"failed"}`:                 "ok",
	} {
		found := checkJobQueues(t.Context(), managedBroker(t, `[{"name":"jobs.a","type":"quorum",`+fields+`}]`, "[]"))

		assert.Regexp(t, "^jobs.a="+want, summarize(found), fields)
	}
}

func TestDeadLettersOfAnotherProgramAreNotCounted(t *testing.T) {
	o := managedBroker(t, `[{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx"}},
		{"name":"billing","arguments":{"x-dead-letter-exchange":"dlx"}},{"name":"billing.dlq","messages":3}]`,
		`[{"source":"dlx","destination":"billing.dlq","destination_type":"queue","routing_key":"billing"}]`)

	assert.Empty(t, summarize(checkDeadLetters(t.Context(), o)))
}

func TestOwnDeadLettersAreCountedAtASharedExchange(t *testing.T) {
	o := managedBroker(t, `[{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx"}},{"name":"own.dlq","messages":2},
		{"name":"billing","arguments":{"x-dead-letter-exchange":"dlx"}},{"name":"billing.dlq","messages":3}]`,
		`[{"source":"dlx","destination":"billing.dlq","destination_type":"queue","routing_key":"billing"},
		{"source":"dlx","destination":"own.dlq","destination_type":"queue","routing_key":"jobs.a"}]`)

	assert.Equal(t, "own.dlq=warning: 2 messages", summarize(checkDeadLetters(t.Context(), o)))
}

func TestTenThousandQueuesAreChecked(t *testing.T) {
	others := strings.Repeat(`{"name":"`+strings.Repeat("q", 200)+`"},`, 10_000)
	bindings := strings.Repeat(`{"source":"","destination":"`+strings.Repeat("q", 200)+`"},`, 10_000)
	o := managedBroker(t, "["+others+`{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"dlx"}},{"name":"jobs.dlq","messages":3}]`,
		"["+bindings+`{"source":"dlx","destination":"jobs.dlq","destination_type":"queue"}]`)

	assert.Equal(t, "jobs.dlq=warning: 3 messages", summarize(checkDeadLetters(t.Context(), o)))
}
