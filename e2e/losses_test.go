package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// waitForAlert waits until a sidecar has logged an alert. Each look at its readiness runs its checks.
func waitForAlert(s *harness.Sidecar, kind string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the alert "+kind, func() bool {
		s.Readiness()
		return strings.Contains(s.Logs(), `"alert":"`+kind+`"`)
	})
}

func TestLostShardShowsInReadinessDoctorAndAlerts(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Start("guarded")
	s.WaitReady()
	own.Do("DEL", "{"+w.Namespace+":s1}:marker")
	waitForAlert(s, "forgotten")
	ready, checks := s.Readiness()
	assert.False(t, ready, checks)
	by, code := doctor(w, nil)
	assertFinding(t, by, "lease store: shards", "failed", "shard 1 is absent", "fencerider recover")
	assert.Equal(t, 1, code, "the exit code of doctor")
	runRecover(w)
	s.WaitReady()
}

func TestLostRegistryIsRestoredBeforeTheNextRestart(t *testing.T) {
	t.Parallel()
	own, registry := harness.NewStore(t), harness.NewWorld(t)
	w := own.World("FENCERIDER_REGISTRY_DATABASE=" + registry.DB)
	lose := func() {
		registry.DeleteDatabase()
		// A sidecar may create the database first.
		_, _ = registry.Do(registry.CouchURLWithoutAuth(), http.MethodPut, "", "")
	}
	s := w.StartWithLease("guarded", "a")
	s.MustPut("one", `{}`)
	s.Stop()
	lose()
	by, _ := doctor(w, nil)
	assertFinding(t, by, "registry: reservations", "failed", "would close the namespace", "restores the reservations")

	s = w.Start("guarded")
	waitForAlert(s, "registry_lost")
	s.WaitReady()
	lose()
	leasetest.Eventually(t, "the running sidecar notices the second loss", func() bool {
		s.Readiness()
		return strings.Count(s.Logs(), `"alert":"registry_lost"`) == 2
	})
	by, _ = doctor(w, nil)
	assertFinding(t, by, "registry: reservations", "ok", "", "")

	own.Restart()
	waitUntilWritable(w.StartWithLease("guarded", "a"), "two")
	assertTokenIncreased(w, "one", "two")
}
