package doctor

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// queuesJSON are what RabbitMQ 4.2.5 says, with a policy added.
const queuesJSON = `[
{"arguments":{"x-delivery-limit":4,"x-queue-type":"quorum"},"effective_policy_definition":{},"name":"jobs.few","type":"quorum"},
{"arguments":{"x-queue-type":"quorum"},"effective_policy_definition":{"delivery-limit":9,"dead-letter-exchange":"dlx"},"name":"jobs.dead","type":"quorum"},
{"arguments":{"x-queue-type":"quorum"},"effective_policy_definition":[],"name":"jobs.default","type":"quorum"},
{"arguments":{"x-delivery-limit":-1,"x-queue-type":"quorum"},"effective_policy_definition":null,"name":"jobs.ever","type":"quorum"},
{"arguments":{"x-queue-type":"classic"},"effective_policy_definition":{},"name":"jobs.classic","type":"classic"},
{"arguments":{"x-delivery-limit":1,"x-queue-type":"quorum"},"effective_policy_definition":{},"name":"other","type":"quorum"}]`

func TestCheckJobQueues(t *testing.T) {
	version := ""
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, _, _ := r.BasicAuth()
		switch {
		case user != "monitor":
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.EscapedPath() == "/api/overview":
			_, _ = io.WriteString(w, `{"rabbitmq_version":"`+version+`"}`)
		case r.URL.EscapedPath() == "/api/queues/%2F":
			_, _ = io.WriteString(w, queuesJSON)
		case r.URL.EscapedPath() == "/api/queues/empty":
			_, _ = io.WriteString(w, "[]")
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer api.Close()
	management, err := url.Parse(api.URL)
	require.NoError(t, err)
	o := Options{AMQP: &url.URL{Path: "/"}, Policy: jobsWith(t, ", on_conflict: requeue"), MaxConflictRequeues: 5}
	states := func() string {
		var out []string
		for _, f := range checkJobQueues(t.Context(), o) {
			out = append(out, strings.TrimPrefix(f.Check, "rabbitmq: queues of jobs")+"="+string(f.State))
		}
		return strings.Join(out, " ")
	}
	if got := states(); got != "="+string(NotChecked) {
		t.Errorf("without the address: %s", got)
	}
	o.Management = management
	if got := states(); got != "="+string(NotChecked) {
		t.Errorf("without a login: %s", got)
	}
	management.User = url.User("monitor")
	for v, want := range map[string]string{
		"":       "=not checked",
		"3.13.7": ": jobs.few=failed : jobs.dead=warning : jobs.default=ok : jobs.ever=failed",
		"4.2.5":  ": jobs.few=failed : jobs.dead=warning : jobs.default=warning : jobs.ever=ok",
		"4.3.1":  ": jobs.few=warning : jobs.dead=ok : jobs.default=warning : jobs.ever=ok",
	} {
		version = v
		if got := states(); got != want {
			t.Errorf("RabbitMQ %s: %s, want %s", v, got, want)
		}
	}
	version, o.Policy = "4.2.5", jobsWith(t, "")
	if got := states(); !strings.HasPrefix(got, ": jobs.few=warning : jobs.dead=ok") {
		t.Errorf("with a rule that asks for no returns: %s", got)
	}
	o.AMQP.Path = "/empty"
	if got := states(); got != "="+string(NotChecked) {
		t.Errorf("before the queues are declared: %s", got)
	}
	o.Policy = nil
	if got := states(); got != "" {
		t.Errorf("without queues of jobs: %s", got)
	}
}

func TestLimitThatABacklogCanReachGetsAWarning(t *testing.T) {
	for limit, want := range map[int]State{2: Failed, 3: Warning, 7: Warning, 8: OK} {
		var q queue
		q.Policy.Limit, q.Policy.DeadLetter = &limit, new("dlx")

		found := checkDeliveryLimit("jobs", q, 4, 2, baseRequeues)

		require.Equal(t, want, found.State, "a limit of %d", limit)
		if want == Warning {
			require.Contains(t, found.Do, "at least 8")
		}
	}
}

func TestDeliveryLimitIsAlsoGivenAsAWait(t *testing.T) {
	for _, exchange := range []string{"", "dlx"} {
		q := queue{Policy: queuePolicy{Limit: new(8), DeadLetter: &exchange}}

		require.Contains(t, checkDeliveryLimit("jobs", q, 4, 2, baseRequeues).Found, "about 120 minutes")
		require.NotContains(t, checkDeliveryLimit("jobs", q, 4, 3, baseRequeues).Found, "minutes", "4.3 does not count these returns")
	}
}

func TestAdviceOnDeliveryLimitsKeepsTheOrder(t *testing.T) {
	for name, c := range map[string]struct {
		arguments      string
		major, minor   int
		want           State
		advisesNoLimit bool
	}{
		"competing consumers":          {`{}`, 4, 2, Warning, true},
		"a single active consumer":     {`{"x-single-active-consumer":true}`, 4, 2, Warning, false},
		"the same without a limit":     {`{"x-single-active-consumer":true,"x-delivery-limit":-1}`, 4, 2, Warning, false},
		"the same by default":          {`{"x-single-active-consumer":true}`, 3, 13, Warning, false},
		"4.3 needs no limit for order": {`{"x-single-active-consumer":true,"x-delivery-limit":-1}`, 4, 3, OK, false},
		"4.3 counts a channel's end":   {`{"x-single-active-consumer":true,"x-delivery-limit":1,"x-dead-letter-exchange":"d"}`, 4, 3, Warning, true},
	} {
		var q queue
		require.NoError(t, json.Unmarshal([]byte(c.arguments), &q.Arguments))

		found := checkDeliveryLimit("jobs", q, c.major, c.minor, baseRequeues)

		require.Equal(t, c.want, found.State, name)
		require.Equal(t, c.advisesNoLimit, strings.Contains(found.Do, "-1"), "%s: %s", name, found.Do)
	}
}

// jobsWith returns a policy whose rule for jobs has further keys.
func jobsWith(t *testing.T, keys string) *policy.Policy {
	t.Helper()
	p, err := policy.Parse([]byte(`
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit:
  acks: [{queue: "jobs.*", identity: {target_id: "{header.target}"}, acquire: on_delivery`+keys+`}]
`), policy.ParseOptions{})
	require.NoError(t, err, "parse the policy")
	return p
}

func TestStaleAttemptsAreReportedWhereTheyMayRun(t *testing.T) {
	for keys, want := range map[string]int{"": 1, ", lost_job: ends_with_channel": 0, ", lost_job: names_lease": 0} {
		if got := checkStaleAttempts(t.Context(), Options{Policy: jobsWith(t, keys)}); len(got) != want {
			t.Errorf("a rule with %q: %v", keys, got)
		}
	}
}

func TestUnresponsiveManagementAPIGetsTheShortTimeout(t *testing.T) {
	for name, check := range map[string]func(context.Context, Options) []Finding{"limits": checkJobQueues, "dead letters": checkDeadLetters} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			silent, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			t.Cleanup(func() { _ = silent.Close() })
			management := &url.URL{Scheme: "http", Host: silent.Addr().String()}
			list, cancel := context.WithTimeout(t.Context(), listTimeout)
			defer cancel()

			check(list, Options{AMQP: &url.URL{}, Management: management, Policy: jobsWith(t, "")})

			require.NoError(t, list.Err())
		})
	}
}
