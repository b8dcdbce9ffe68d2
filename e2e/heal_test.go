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

// waitForRecoveryReport waits until the audit and the log of a sidecar say what the store has lost.
func waitForRecoveryReport(t *testing.T, s *harness.Sidecar, file, what string) {
	t.Helper()
	leasetest.Eventually(t, "the audit says: "+what, func() bool {
		for _, e := range auditRecords(t, file, "target_lease_recover") {
			if e["code"] == "recovery_healed" && strings.Contains(fmt.Sprint(e["reason"]), what) {
				return true
			}
		}
		return false
	})
	assert.Contains(t, s.Logs(), `"alert":"healed"`)
}

// waitUntilCounterIncrements repeats the write of a job until the store accepts writes.
func waitUntilCounterIncrements(t *testing.T, s *harness.Sidecar, j job) {
	t.Helper()
	leasetest.Eventually(t, "the job writes", func() bool {
		r, err := incrementCounter(s, j, 0)
		return err == nil && r.Code == http.StatusCreated
	})
}

func TestJobsContinueAfterTheStoreHasLostGrants(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithPolicy("delivery.yaml")
	file := filepath.Join(t.TempDir(), "audit")
	s := w.Start("guarded", "FENCERIDER_AUDIT_FILE="+file)
	s.WaitReady()
	work := func() uint64 {
		publishJobs(w, w.Queue, "x")
		ch, jobs := startConsumer(s, w.Queue, 1)
		d := awaitJob(w, jobs)
		waitUntilCounterIncrements(t, s, decodeJob(t, d))
		require.NoError(t, d.Ack(false))
		w.WaitForRelease("x")
		require.NoError(t, ch.Close())
		return w.DocumentToken("x")
	}

	work()
	before := own.Backup()
	work()
	lost := work()

	own.Restore(before)
	assert.Greater(t, work(), lost, "the token after the loss")
	assertCounter(w, 4)
	waitForRecoveryReport(t, s, file, "lost at least its last 2 lease grants")
}

func TestJobAtWorkerSurvivesAStoreRestart(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithPolicy("delivery.yaml")
	s := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=30s")
	s.WaitReady()
	publishJobs(w, w.Queue, "x")
	_, jobs := startConsumer(s, w.Queue, 1)
	d := awaitJob(w, jobs)
	own.Restart()
	waitUntilCounterIncrements(t, s, decodeJob(t, d))
	assert.EqualValues(t, 1, w.DocumentToken("x"), "the job has written under another lease")
	assert.NotContains(t, s.Logs(), `"alert"`)
}

func TestFixedKeyResumesAfterABackupIsRestored(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()

	var backup string
	for _, id := range []string{"one", "two"} {
		s := w.StartWithLease("guarded", "target")
		waitUntilWritable(s, id)
		s.Stop()
		if backup == "" {
			backup = own.BackupAndRestart()
		}
	}

	own.Restore(backup)
	file := filepath.Join(t.TempDir(), "audit")
	s := w.StartWithLease("guarded", "target", "FENCERIDER_AUDIT_FILE="+file)
	waitUntilWritable(s, "three")

	assertTokenIncreased(w, "two", "three")
	waitForRecoveryReport(t, s, file, "the lease store lost data")
}
