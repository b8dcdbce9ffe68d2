package clients

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// useSuggestion gives later sidecars the policy that an observing one suggests, and ends that one.
func useSuggestion(t *testing.T, s *harness.Sidecar) {
	t.Helper()
	code, text := s.RunCommand("policy", "suggest")
	if t.Log(text); code != 0 || strings.Contains(text, "secret") || strings.Contains(text, "on_write") {
		t.Fatalf("exit code %d, or a policy with content or with weak rules", code)
	}
	s.World.Policy = filepath.Join(t.TempDir(), "suggested.yaml")
	harness.MustWrite(t, s.World.Policy, text)
	s.Signal(syscall.SIGTERM)
	s.WaitExitCode()
}

// TestSuggestionWorksUnedited leaves Celery to the test of the README.
func TestSuggestionWorksUnedited(t *testing.T) {
	t.Parallel()
	for name, k := range map[string]queueWorker{
		"pika":    {command: []string{harness.Python, "pika_worker.py"}},
		"amqplib": {command: []string{"node", "amqplib_worker.js"}, env: []string{"NODE_PATH=" + filepath.Join(npmModules(t), "node_modules")}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			work := func(mode, prefix string) (*harness.Sidecar, map[string]bool) {
				s, locks := w.Start("guarded", "FENCERIDER_MODE="+mode), map[string]bool{}
				for n := range 3 {
					require.NoError(t, w.Channel.Publish("", w.Queue, false, false, plainJob(fmt.Sprint(prefix, n))))
				}
				s.WaitReady()
				beginWorker(w, s, k)
				for n := range 3 {
					leasetest.Eventually(t, "a job is done", func() bool {
						a, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, fmt.Sprint("/", prefix, n), "")
						return err == nil && a.Code == http.StatusOK
					})
					stamp, _ := w.Get(fmt.Sprint(prefix, n))["fence"].(map[string]any)
					locks[fmt.Sprint(stamp["lock_key"])] = true
				}
				return s, locks
			}
			s, _ := work("observe", "secret")
			useSuggestion(t, s)
			if _, locks := work("enforce", "new"); len(locks) != 3 {
				t.Errorf("three targets have the locks %v", locks)
			}
		})
	}
}
