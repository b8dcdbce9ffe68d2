package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// tellsOfHealing waits until the audit and the log of a sidecar say what the store has lost.
func tellsOfHealing(t *testing.T, s *harness.Sidecar, file, what string) {
	t.Helper()
	leasetest.Eventually(t, "the audit says: "+what, func() bool {
		for _, e := range audited(t, file, "target_lease_recover") {
			if e["code"] == "recovery_healed" && strings.Contains(fmt.Sprint(e["reason"]), what) {
				return true
			}
		}
		return false
	})
	assert.Contains(t, s.Logs(), `"alert":"healed"`)
}

// countsAgain repeats the write of a job until the store accepts writes.
func countsAgain(t *testing.T, s *harness.Sidecar, j job) {
	t.Helper()
	leasetest.Eventually(t, "the job writes", func() bool {
		r, err := count(s, j, 0)
		return err == nil && r.Code == http.StatusCreated
	})
}

func TestJobsGoOnAfterTheStoreHasLostGrants(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithPolicy("delivery.yaml")
	file := filepath.Join(t.TempDir(), "audit")
	s := w.Start("guarded", "FENCERIDER_AUDIT_FILE="+file)
	s.Ready()
	work := func() uint64 {
		publishJobs(w, w.Queue, "x")
		ch, jobs := taker(s, w.Queue, 1)
		d := awaitJob(w, jobs)
		countsAgain(t, s, of(t, d))
		require.NoError(t, d.Ack(false))
		w.Released("x")
		require.NoError(t, ch.Close())
		return w.Stamp("x")
	}

	work()
	before := own.Backup()
	work()
	lost := work()

	own.BackTo(before)
	assert.Greater(t, work(), lost, "the token after the loss")
	hasCounted(w, 4)
	tellsOfHealing(t, s, file, "has forgotten its last 2 grants")
}

func TestJobInHandSurvivesARestartOfTheStore(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithPolicy("delivery.yaml")
	s := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=30s")
	s.Ready()
	publishJobs(w, w.Queue, "x")
	_, jobs := taker(s, w.Queue, 1)
	d := awaitJob(w, jobs)
	own.Restart()
	countsAgain(t, s, of(t, d))
	assert.EqualValues(t, 1, w.Stamp("x"), "the job has written under another lease")
	assert.NotContains(t, s.Logs(), `"alert"`)
}

func TestFixedTargetGoesOnAfterABackupIsRestored(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()

	var backup string
	for _, id := range []string{"one", "two"} {
		s := w.Holding("guarded", "target")
		writesAgain(s, id)
		s.Stop()
		if backup == "" {
			backup = own.Yesterday()
		}
	}

	own.BackTo(backup)
	file := filepath.Join(t.TempDir(), "audit")
	s := w.Holding("guarded", "target", "FENCERIDER_AUDIT_FILE="+file)
	writesAgain(s, "three")

	rising(w, "two", "three")
	tellsOfHealing(t, s, file, "the lease store has lost data")
}
