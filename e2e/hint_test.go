package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// hintedPolicy has a comment at each place to which a hint can point.
const hintedPolicy = `version: 2
# the top of the file
couch:
  rules:
    # a new first rule of couch.rules
    - database: "*"
      documents: "fenced-*"
      identity: {target_id: "{doc.t}"}
      # couch.rules[0]
rabbit:
  rules:
    # a new first rule of rabbit.rules
    - exchange: ""
      identity: {target_id: "{body.t}"}
      # rabbit.rules[0]
  acks: [{queue: "*-jobs", identity: {target_id: "{body.t}"}, acquire: on_delivery}]
`

// followHint edits hintedPolicy as a hint says. selector is the part of a new rule that selects the refused write.
func followHint(t *testing.T, hint, selector string) string {
	t.Helper()
	line, place, _ := strings.Cut(strings.TrimPrefix(hint, "`"), "` ")
	place, isRule := strings.CutSuffix(place[len("in "):], " that matches only such writes")
	if isRule {
		line = "- {" + selector + ", " + line + "}"
	}
	require.Contains(t, hintedPolicy, "# "+place)
	return strings.Replace(hintedPolicy, "# "+place, line, 1)
}

func TestLineThatARefusalNamesLetsTheWritePass(t *testing.T) {
	t.Parallel()
	put := func(id, stored, fields string) func(*harness.Sidecar) bool {
		return func(s *harness.Sidecar) bool {
			w, rev := s.World, ""
			if stored != "" {
				_, _ = w.Do(w.Bare(), http.MethodPut, "/"+id, stored) // the second call meets a conflict
				rev = fmt.Sprint("?rev=", w.Get(id)["_rev"])
			}
			a, err := s.Put(id+rev, fields)
			return err == nil && a.Code == http.StatusCreated
		}
	}
	publish := func(exchange, body string) func(*harness.Sidecar) bool {
		return func(s *harness.Sidecar) bool {
			confirm, err := s.Worker().Channel.PublishWithDeferredConfirm(exchange, s.World.Queue, false, false, amqp091.Publishing{Body: []byte(body)})
			return err == nil && confirm.Wait()
		}
	}
	const keyed, keyless, newRule = `{"t":"x"}`, `{}`, "`fence: off` in a new first rule of %s.rules that matches only such writes"
	for name, c := range map[string]struct {
		job            string
		write          func(*harness.Sidecar) bool
		hint, selector string
	}{
		"a document of another target": {keyed, put("fenced-a", "", `{"t":"y"}`), "`acquire: on_write` in couch.rules[0]", ""},
		"a message of another target":  {keyed, publish("", `{"t":"y"}`), "`acquire: on_write` in rabbit.rules[0]", ""},
		"a new document without a key": {keyed, put("fenced-a", "", keyless), "`unidentified: pass` in couch.rules[0]", ""},
		"a message without a key":      {keyed, publish("", keyless), "`unidentified: pass` in rabbit.rules[0]", ""},
		"a change without a key":       {keyed, put("fenced-a", keyless, keyless), fmt.Sprintf(newRule, "couch"), `database: "*", documents: fenced-a`},
		"a document without a rule":    {keyed, put("other", "", keyed), fmt.Sprintf(newRule, "couch"), `database: "*", documents: other`},
		"a message without a rule":     {keyed, publish("amq.direct", keyed), fmt.Sprintf(newRule, "rabbit"), `exchange: amq.direct`},
		"a change of another's":        {keyed, put("fenced-a", `{"t":"y"}`, keyed), "`locks: shared` in couch.rules[0]", ""},
		"a job without a key":          {keyless, put("fenced-a", "", keyed), "`unleased_writes: pass` at the top of the file", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startWithPolicy(t, hintedPolicy)
			first := takeFromNewQueue(t, s, "-first-jobs", `{"t":"first"}`)
			require.True(t, put("fenced-first", "", `{"t":"first"}`)(s) && publish("", `{"t":"first"}`)(s), "each rule is spelt right")
			require.NoError(t, first.Ack(false))
			prints(s, "status", "no lease is held")
			takeFromNewQueue(t, s, "-jobs", c.job)

			require.False(t, c.write(s), "the write passes at once")
			prints(s, "status", c.hint)
			leasetest.Eventually(t, "the log has the line", func() bool { return strings.Contains(s.Logs(), `"line":"`+c.hint+`"`) })

			harness.MustWrite(t, s.World.Policy, followHint(t, c.hint, c.selector))
			code, out := askSocket(s, "reload")
			require.Zero(t, code, out)
			assert.True(t, c.write(s), "the write passes with the line")
			assert.False(t, statusHas(s, c.hint), "the status keeps the hint")
		})
	}
}

// startWithPolicy starts a sidecar in a new world.
func startWithPolicy(t *testing.T, text string) *harness.Sidecar {
	t.Helper()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, text)
	s := w.Start("plain", "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=20s")
	s.Ready()
	return s
}

func TestRefusalThatTheFenceIsForNamesNoLine(t *testing.T) {
	t.Parallel()
	s := startWithPolicy(t, hintedPolicy)
	refused := func(body string) bool {
		a, err := s.Put("fenced-"+leaseclient.NewID("doc"), body)
		return err == nil && a.Code == http.StatusForbidden
	}
	require.True(t, refused(`{"t":"x"}`), "without a job")

	takeFromNewQueue(t, s, "-jobs", `{"t":"x"}`)
	s.World.Take((*policy.Policy)(nil).Complete(leaseclient.Identity{TargetID: "x"}), leaseclient.StateRevoked)
	showsJob(s, " lost for ")
	require.True(t, refused(`{"t":"x"}`) && refused(`{"t":"y"}`) && refused(`{}`), "by a lost job")

	assert.False(t, statusHas(s, "lines of the policy"))
}
