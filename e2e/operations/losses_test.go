package operations

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestLostShardShowsInReadinessDoctorAndAlerts(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Start("guarded")
	s.WaitReady()
	own.Do("DEL", "{"+w.Namespace+":s1}:marker")
	harness.WaitForAlert(s, "forgotten")
	ready, checks := s.Readiness()
	assert.False(t, ready, checks)
	by, code := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "lease store: shards", "failed", "shard 1 is absent", "fencerider recover")
	assert.Equal(t, 1, code, "the exit code of doctor")
	harness.RunRecover(w)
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
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "registry: reservations", "failed", "would close the namespace", "restores the reservations")

	s = w.Start("guarded")
	harness.WaitForAlert(s, "registry_lost")
	s.WaitReady()
	lose()
	leasetest.Eventually(t, "the running sidecar notices the second loss", func() bool {
		s.Readiness()
		return strings.Count(s.Logs(), `"alert":"registry_lost"`) == 2
	})
	by, _ = harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "registry: reservations", "ok", "", "")

	own.Restart()
	harness.WaitUntilWritable(w.StartWithLease("guarded", "a"), "two")
	harness.AssertTokenIncreased(w, "one", "two")
}
