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

func TestInitCanBeRepeatedAfterItsRemedyHasRaisedTheEpoch(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.Namespace += "-new"
	requireExit := func(want int, says string, args ...string) {
		t.Helper()
		code, out := harness.ExitCode(w.Command(nil, args...))
		require.Equal(t, want, code, out)
		require.Contains(t, out, says)
	}
	requireExit(0, "was created", "init", "--epoch", "1")

	requireExit(2, "pass --shards 16", "init", "--shards", "4")
	requireExit(2, "`fencerider recover --epoch 3 --reason init`", "init", "--epoch", "3")
	requireExit(0, "1, now 3", "recover", "--epoch", "3", "--reason", "init")

	requireExit(0, "already exists", "init")
	requireExit(0, "already exists", "init", "--epoch", "1")
	requireExit(0, "already exists", "init", "--epoch", "3")
	w.Holding("guarded", "target").Wrote("one", `{}`)
	assert.Greater(t, w.Stamp("one"), uint64(3*epochTokens))

	own.Do("DEL", "{"+w.Namespace+":s0}:marker")
	requireExit(2, "lacks its first shard", "init")
}
