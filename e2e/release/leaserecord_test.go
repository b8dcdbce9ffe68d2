package release

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// This version keeps a released lease as one row. Each release that opens format 3 must answer from that row.
func TestEarlierReleasesRepeatAndInspectAReleasedLease(t *testing.T) {
	t.Parallel()
	const instance = "FENCERIDER_INSTANCE_ID=one"
	w := harness.NewWorldWithBuild(t, harness.Current().Build)
	s := w.Start(w.Build, instance)
	s.WaitReady()
	acquisition := `{"target_id":"one","request_id":"acquisition","ttl_ms":200000,"metadata":{"note":"two words"}}`
	first := s.Control("/v1/leases/acquire", acquisition)
	require.Equal(t, http.StatusOK, first.Code, first.Body)
	lease := first.JSON()["lease"].(map[string]any)
	exact := func(request string) string {
		return fmt.Sprintf(`{"lease_id":%q,"fencing_token":%.0f,"request_id":%q}`, lease["lease_id"], lease["fencing_token"], request)
	}
	requests := [][2]string{
		{"renew", exact("renewal")}, {"release", exact("release")},
		{"acquire", acquisition}, {"inspect", fmt.Sprintf(`{"lease_id":%q}`, lease["lease_id"])},
	}
	for _, r := range requests[:2] {
		require.Equal(t, http.StatusOK, s.Control("/v1/leases/"+r[0], r[1]).Code, r[0])
	}
	answers := map[string]harness.Response{}
	for _, r := range requests {
		answers[r[0]] = s.Control("/v1/leases/"+r[0], r[1])
		require.Contains(t, answers[r[0]].Body, lease["lease_id"], r[0])
	}
	s.Stop()

	for _, release := range harness.SupportedReleases(t) {
		earlier := w.Start(release, instance)
		earlier.WaitReady()
		for _, r := range requests {
			got, want := earlier.Control("/v1/leases/"+r[0], r[1]), answers[r[0]]
			assert.Equal(t, want.Code, got.Code, "%s at %s: %s", r[0], release, got.Body)
			assert.Equal(t, want.JSON()["code"], got.JSON()["code"], "%s at %s", r[0], release)
			assert.Equal(t, want.JSON()["lease"], got.JSON()["lease"], "%s at %s", r[0], release)
		}
		earlier.Stop()
	}
}
