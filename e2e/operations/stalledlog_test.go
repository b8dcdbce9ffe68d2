package operations

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// withStalledLog starts a sidecar for the target x whose standard error is a full pipe, and returns that pipe.
func withStalledLog(w *harness.World, args []string, settings ...string) (*harness.Sidecar, io.Reader) {
	w.T.Helper()
	log, stderr, err := os.Pipe()
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _ = log.Close() })
	defer stderr.Close()
	size, err := unix.FcntlInt(stderr.Fd(), unix.F_GETPIPE_SZ, 0)
	require.NoError(w.T, err)
	_, err = stderr.WriteString(strings.Repeat(" ", size))
	require.NoError(w.T, err)
	s := w.Prepare("guarded", nil, args, append(settings, "FENCERIDER_LEASE_TARGET_ID=x")...)
	s.Cmd.Stderr = stderr
	s.Launch()
	s.WaitReady()
	return s, log
}

// fixedLease returns the store's record of a sidecar's only lease.
func fixedLease(s *harness.Sidecar) leaseclient.Lease {
	s.World.T.Helper()
	shown := snapshot(s)["leases"].([]any)[0].(map[string]any)
	return s.World.Inspect(shown["lease_id"].(string))
}

func TestStalledLogStopsNoLease(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"run"}, {"exec", "--", "sleep", "600"}} {
		t.Run(args[0], func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			s, _ := withStalledLog(w, args)
			first := fixedLease(s)

			leasetest.Eventually(t, "the lease outlasts its TTL", func() bool {
				return w.Inspect(first.LeaseID).RenewedAt.Sub(first.ExpiresAt) > 0
			})
			s.MustPut("x", `{}`)
			assert.Equal(t, first.Token, w.DocumentToken("x"))

			s.SignalAndWait(syscall.SIGTERM)
			assert.EqualValues(t, "released", w.LeaseHistory("x")[0].Lease.State)
		})
	}
}

func TestRevocationWaitsForTheLogThatIsItsOnlyAudit(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	settings, api := apiKeySettings(t), harness.FreeAddr(t)
	_, key := createKey(w, t, settings, "--may", "targets:force-release", "--allow", "*:*:*:*")
	s, log := withStalledLog(w, []string{"run"}, append(settings, "FENCERIDER_API_LISTEN="+api, "FENCERIDER_LEASE_ON_LOSS=stay")...)
	held := fixedLease(s)
	revoke := func() harness.Response {
		body := fmt.Sprintf(`{"lease_id":%q,"fencing_token":%d,"reason":"hung","request_id":"once"}`, held.LeaseID, held.Token)
		r, err := http.NewRequest(http.MethodPost, "http://"+api+"/v1/leases/revoke", strings.NewReader(body))
		require.NoError(t, err)
		r.Header.Set("Authorization", "Bearer "+key)
		a, err := w.Send(r)
		require.NoError(t, err)
		return a
	}

	require.Contains(t, revoke().Body, "lease_outcome_unknown")
	w.WaitForRelease("x")

	go io.Copy(s, log)
	assert.Equal(t, http.StatusOK, revoke().Code)
	leasetest.Eventually(t, "the log has the revocation", func() bool { return strings.Contains(s.Logs(), `"reason":"hung"`) })
}
