package e2e

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestRestartWithoutARegistryNamesRecoverEverywhere(t *testing.T) {
	t.Parallel()
	const remedy = "fencerider recover --reason restart"
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=off", "FENCERIDER_TTL_DEFAULT=2m")
	w.WithPolicy("delivery.yaml")
	idle := w.Start("guarded")
	idle.Ready()

	own.Restart()
	for _, s := range []*harness.Sidecar{idle, w.Start("guarded")} {
		alerted(s, "forgotten")
		ready, checks := s.Readiness()
		_, status := s.Ask("status")
		assert.False(t, ready)
		for _, text := range []string{checks, status, s.Logs()} {
			assert.Contains(t, text, remedy)
			assert.NotContains(t, text, "checked against the registry")
		}
	}
	by, _ := doctor(w, nil)
	is(t, by, "lease store: namespace "+w.Namespace, "failed", "has restarted", remedy)
	assert.NotContains(t, by, "lease store: shards")
	assert.Contains(t, recovered(w, "--dry-run")["closed"], "has restarted")

	publishJobs(w, w.Queue, "x")
	_, jobs := taker(idle, w.Queue, 1)
	recovered(w)
	idle.Ready()
	countsAgain(t, idle, of(t, awaitJob(w, jobs)))
	require.Greater(t, w.Stamp("x"), uint64(epochTokens))
}
