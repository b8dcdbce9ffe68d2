package operations

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestWritesWithoutARuleOrAKeyAreCountedAndLoggedOnce(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: `+w.DB+`, identity: {target_id: "{doc.target}"}, unidentified: pass}]}
rabbit: {rules: [{exchange: "", lease: in_hand, unidentified: pass}]}
`)
	s := w.Start("guarded")
	s.WaitReady()
	worker := s.Worker()
	for _, id := range []string{"first", "second"} {
		s.MustPut(id, `{"error":"timeout"}`)
		worker.MustPublish(id)
	}
	rev, _ := w.Get("first")["_rev"].(string)
	for path, doc := range map[string]string{"first": `{"_rev":"` + rev + `"}`, "first?rev=" + rev: "{}", "third": `{"target":"a"}`} {
		if a, err := s.Put(path, doc); err != nil || a.Code != http.StatusForbidden {
			t.Errorf("the write %s of %s is not refused: %d, %v", doc, path, a.Code, err)
		}
	}
	res, err := http.Get("http://" + s.Admin + "/metrics")
	require.NoError(t, err)
	defer res.Body.Close()
	metrics, _ := io.ReadAll(res.Body)
	for _, adapter := range []string{"couch", "rabbit"} {
		if line := `fencerider_unfenced_writes_total{adapter="` + adapter + `"} 2`; !strings.Contains(string(metrics), line) {
			t.Errorf("the metrics lack %s", line)
		}
	}
	s.Stop()
	if n := strings.Count(s.Logs(), "a write was forwarded without a lease"); n != 2 {
		t.Errorf("the log has %d lines about unfenced writes, want one for each adapter", n)
	}
}

// warnings returns the lines of a sidecar's log that are warnings or errors.
func warnings(s *harness.Sidecar) (lines []string) {
	for line := range strings.Lines(s.Logs()) {
		if strings.Contains(line, `"level":"warn"`) || strings.Contains(line, `"level":"error"`) {
			lines = append(lines, line)
		}
	}
	return lines
}

func TestHealthyStartHasNoWarningAndAGapHasOne(t *testing.T) {
	t.Parallel()
	shipped, err := filepath.Glob("deploy/policies/*.yaml")
	require.NoError(t, err)
	require.NotEmpty(t, shipped)
	start := func(t *testing.T, policy string) (*harness.World, *harness.Sidecar) {
		t.Helper()
		w := harness.NewWorld(t)
		w.Policy = policy
		s := w.Start("plain")
		s.WaitReady()
		return w, s
	}

	for _, policy := range shipped {
		w := harness.NewSharedLockWorld(t, "guarded")
		w.Policy = policy
		if text, _ := os.ReadFile(policy); strings.Contains(string(text), "adopt:") {
			w.Settings = append(w.Settings, w.Setting)
		}
		s := w.Start("plain")
		s.WaitReady()
		s.Stop()
		assert.Empty(t, warnings(s), policy)
	}

	w, s := start(t, "deploy/examples/queue/policy.yaml")
	control := w.Queue + ".pidbox"
	require.NoError(t, w.Channel.ExchangeDeclare(control, "fanout", false, false, false, false, nil))
	t.Cleanup(func() { _ = w.Channel.ExchangeDelete(control, false, false) })
	worker := s.Worker()
	require.NoError(t, worker.Channel.Publish(control, "", false, false, amqp091.Publishing{Body: []byte("hello")}))
	worker.MustPublish("a result without a rule")
	s.Stop()
	assert.Equal(t, 2, strings.Count(s.Logs(), "a write was forwarded without a lease"))
	if lines := warnings(s); assert.Len(t, lines, 1) {
		assert.Contains(t, lines[0], `"routing_key":"`+w.Queue+`"`)
	}

	open := filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, open, "version: 2\ncouch: {rules: [{database: '*', fence: off}]}\n")
	_, s = start(t, open)
	s.Stop()
	if lines := warnings(s); assert.Len(t, lines, 1) {
		assert.Contains(t, lines[0], "nothing is fenced")
	}
}
