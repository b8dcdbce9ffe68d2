package e2e

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestKilledSidecarResumesItsLease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "state")
	same := []string{"FENCERIDER_STATE_FILE=" + file, "FENCERIDER_LEASE_TTL=20s"}
	a := w.StartWithLease("guarded", "target", same...)
	a.MustPut("one", `{}`)
	before := harness.StatusLease(a)
	if fi, err := os.Stat(file); assert.NoError(t, err) {
		assert.Equal(t, os.FileMode(0o600), fi.Mode().Perm(), "the mode of the state file")
	}

	// A second sidecar must refuse a state file in use, since both would hold the same lease.
	n, out := harness.ExitCode(w.Command(append(same, "FENCERIDER_SOCKET_DIR="+t.TempDir()), "run"))
	assert.Equal(t, 2, n, out)
	assert.Contains(t, out, "in use by another process")

	a.Signal(syscall.SIGKILL)
	<-a.Exited
	b := w.StartWithLease("guarded", "target", same...)

	after := harness.StatusLease(b)
	for _, member := range []string{"lease_id", "fencing_token", "acquired_at"} {
		if before[member] != after[member] {
			t.Errorf("%s: %v, before %v", member, after[member], before[member])
		}
	}
	b.MustPut("two", `{}`)
	if w.DocumentToken("two") != 1 || w.LastToken(harness.Identity(t, "target")) != 1 {
		t.Error("another token was allocated")
	}

	// A sidecar that ends in order releases its lease, and removes it from the state file.
	b.Stop()
	var c struct{ Leases []any }
	raw, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(raw, &c)
	}
	if assert.NoError(t, err, "%s", raw) {
		assert.Empty(t, c.Leases, "%s", raw)
	}

	d := w.StartWithLease("guarded", "target", same...)
	if harness.StatusLease(d)["lease_id"] == before["lease_id"] {
		t.Error("a lease that was given back is held again")
	}
}

func TestLeaseThatWasLostMeanwhileIsNotResumed(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "state")
	same := []string{"FENCERIDER_STATE_FILE=" + file}
	a := w.StartWithLease("guarded", "target", same...)
	before := harness.StatusLease(a)
	leasetest.Eventually(t, "the lease is on disk", func() bool {
		raw, err := os.ReadFile(file)
		return err == nil && strings.Contains(string(raw), before["lease_id"].(string))
	})

	a.Signal(syscall.SIGKILL)
	<-a.Exited
	b := w.StartWithLease("guarded", "target")

	c := w.Start("guarded", append(same, "FENCERIDER_LEASE_TARGET_ID=target")...)
	leasetest.Eventually(t, "the loss is told", func() bool {
		return strings.Contains(c.Logs(), "cannot resume a lease held by the previous sidecar process")
	})
	if r, err := c.Put("stale", `{}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
	}

	b.MustPut("one", `{}`)
	if harness.StatusLease(b)["lease_id"] == before["lease_id"] {
		t.Error("the successor has its predecessor's lease")
	}
}

// TestAcquisitionWhoseResponseIsLostInACrashIsRecovered kills a sidecar while it waits for the
// answer to an acquisition. The state file has the request id, so the next sidecar repeats the
// request and gets the same lease.
func TestAcquisitionWhoseResponseIsLostInACrashIsRecovered(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// After this the lease store knows the script, so the first answer is the grant.
	w.StartWithLease("guarded", "another").Stop()
	cut, via := harness.Link(t, w.Valkey)
	file := filepath.Join(t.TempDir(), "state")
	same := []string{"FENCERIDER_STATE_FILE=" + file, "FENCERIDER_LEASE_TTL=1m", "FENCERIDER_LEASE_TARGET_ID=target"}

	// Only the request after the comparison with the registry has this text.
	cut.DropRepliesTo("registry\r\n$40\r\n")
	a := w.Start("guarded", append(same, "FENCERIDER_VALKEY_URL="+via)...)
	leasetest.Eventually(t, "the lease is granted", func() bool { return w.LastToken(harness.Identity(t, "target")) == 1 })

	a.Signal(syscall.SIGKILL)
	<-a.Exited
	b := w.Start("guarded", same...)
	b.WaitReady()

	b.MustPut("one", `{}`)
	if w.DocumentToken("one") != 1 || w.LastToken(harness.Identity(t, "target")) != 1 {
		t.Error("another lease was taken")
	}
}

func TestMismatchedStateFileIsIgnored(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_STATE_FILE="+filepath.Join(t.TempDir(), "state"), "FENCERIDER_LEASE_TTL=1m")
	a.Signal(syscall.SIGKILL)
	<-a.Exited

	for name, text := range map[string]string{
		"garbage": "\x00\xff", "another version": `{"version":2}`, "another boot": `{"version":1,"boot_id":"x","namespace":"` + w.Namespace + `","service_instance_id":"i"}`,
		"empty": "",
	} {
		file := filepath.Join(t.TempDir(), "state")
		harness.MustWrite(t, file, text)
		s := w.Start("guarded", "FENCERIDER_STATE_FILE="+file, "FENCERIDER_LEASE_TARGET_ID=other-"+strings.ReplaceAll(name, " ", "-"))
		s.WaitReady()
		if !strings.Contains(s.Logs(), "ignoring the contents of the state file") {
			t.Errorf("%s: nothing was told", name)
		}
		s.Stop()
	}

	open := filepath.Join(t.TempDir(), "state")
	harness.MustWrite(t, open, "{}")
	require.NoError(t, os.Chmod(open, 0o644))
	n, out := harness.ExitCode(w.Command([]string{"FENCERIDER_STATE_FILE=" + open, "FENCERIDER_SOCKET_DIR=" + t.TempDir()}, "run"))
	assert.Equal(t, 2, n, out)
	assert.Contains(t, out, "0644")
}
