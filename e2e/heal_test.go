package e2e

import (
	"fmt"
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
		for _, e := range harness.AuditRecords(t, file, "target_lease_recover") {
			if e["code"] == "recovery_healed" && strings.Contains(fmt.Sprint(e["reason"]), what) {
				return true
			}
		}
		return false
	})
	assert.Contains(t, s.Logs(), `"alert":"healed"`)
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
		harness.PublishJobs(w, w.Queue, "x")
		ch, jobs := harness.StartConsumer(s, w.Queue, 1)
		d := harness.AwaitJob(w, jobs)
		harness.WaitUntilCounterIncrements(t, s, harness.DecodeJob(t, d))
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
	harness.PublishJobs(w, w.Queue, "x")
	_, jobs := harness.StartConsumer(s, w.Queue, 1)
	d := harness.AwaitJob(w, jobs)
	own.Restart()
	harness.WaitUntilCounterIncrements(t, s, harness.DecodeJob(t, d))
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
		harness.WaitUntilWritable(s, id)
		s.Stop()
		if backup == "" {
			backup = own.BackupAndRestart()
		}
	}

	own.Restore(backup)
	file := filepath.Join(t.TempDir(), "audit")
	s := w.StartWithLease("guarded", "target", "FENCERIDER_AUDIT_FILE="+file)
	harness.WaitUntilWritable(s, "three")

	harness.AssertTokenIncreased(w, "two", "three")
	waitForRecoveryReport(t, s, file, "the lease store lost data")
}
