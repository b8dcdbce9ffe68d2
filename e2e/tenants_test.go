package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestWorkerReachesNothingOfAnotherTenant has the tenant in the policy alone, and sidecars that log in for their workers.
func TestWorkerReachesNothingOfAnotherTenant(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	other := w.StartWithLease("guarded", "secret-target")
	other.MustPut("result", `{}`)
	w.UseQueueExample("jobs")
	s := w.Start("guarded", "FENCERIDER_LEASE_TENANT_ID=", "FENCERIDER_COUCH_LOGIN=sidecar")
	s.WaitReady()
	s.MustAcquire(`{"target_id":"own-target"}`)
	for path, body := range map[string]string{
		"/v1/leases/list":    `{"tenant_id":"tenant"}`,
		"/v1/leases/acquire": `{"tenant_id":"tenant","target_id":"free-target"}`,
		"/v1/leases/history": `{"tenant_id":"tenant","target_id":"secret-target"}`,
	} {
		if a := s.Control(path, body); a.Code != http.StatusForbidden {
			t.Errorf("%s for another tenant is answered %d: %s", path, a.Code, a.Body)
		}
	}
	if _, said := s.RunCommand("why", "secret-target"); strings.Contains(said, "lease_") {
		t.Errorf("why shows the lease of another tenant:\n%s", said)
	}
	for path, want := range map[string]int{
		"/fencerider-registry/_all_docs": http.StatusForbidden, "/%66encerider-registry/_changes": http.StatusForbidden,
		"/" + w.DB + "/_all_docs": http.StatusOK,
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.Couch+path, nil)
		require.NoError(t, err)
		if a, err := w.Send(r); err != nil || a.Code != want {
			t.Errorf("a read of %s is answered %d (%v), want %d", path, a.Code, err, want)
		}
	}
	wide := w.Start("guarded", "FENCERIDER_LEASE_TENANT_ID=", "FENCERIDER_LOCAL_SCOPE=any")
	wide.WaitReady()
	if a := wide.Control("/v1/leases/list", `{"tenant_id":"tenant"}`); !strings.Contains(a.Body, "secret-target") {
		t.Errorf("with the scope any, a listing of another tenant is answered %d: %s", a.Code, a.Body)
	}
}
