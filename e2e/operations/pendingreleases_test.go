package operations

import (
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/e2e/harness"
)

func TestReleasesWithAKeyShowInTheStatusAndAreFinishedAtShutdown(t *testing.T) {
	t.Parallel()
	const releases = 20
	w, settings, address := harness.NewWorld(t), apiKeySettings(t), harness.FreeAddr(t)
	_, key := createKey(w, t, settings, "--may", "targets:lease", "--allow", "*:*:*:*")
	link, via := harness.Link(t, w.Couch)
	s := w.Start("guarded", append(settings, "FENCERIDER_API_LISTEN="+address, "FENCERIDER_DRAIN_TIMEOUT=10s",
		"FENCERIDER_REGISTRY_URL="+via, "FENCERIDER_REGISTRY_DATABASE="+w.DB)...)
	s.WaitReady()
	post := func(op, body string) map[string]any {
		r, err := http.NewRequest(http.MethodPost, "http://"+address+"/v1/leases/"+op, strings.NewReader(body))
		require.NoError(t, err)
		r.Header = http.Header{"Authorization": {"Bearer " + key}, "Content-Type": {"application/json"}}
		a, err := w.Send(r)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, a.Code, a.Body)
		return a.JSON()["lease"].(map[string]any)
	}
	var held []map[string]any
	for i := range releases {
		held = append(held, post("acquire", fmt.Sprintf(`{"tenant_id":"tenant","program_id":"program","target_namespace":"ns",
			"target_id":"t%d","actor_name":"actor","service_instance_id":"i","ttl_ms":200000}`, i)))
	}

	resume := link.HoldRequests()
	for _, l := range held {
		post("release", fmt.Sprintf(`{"lease_id":%q,"fencing_token":%.0f,"service_instance_id":"i"}`, l["lease_id"], l["fencing_token"]))
	}
	_, status := s.RunCommand("status")
	assert.Contains(t, status, "lease releases not yet recorded in the registry: 20")

	s.Signal(syscall.SIGTERM)
	waitForLogs(t, s, "shutdown phase", "close sockets")
	resume()
	<-s.Exited

	r, err := registry.Open(registry.Options{Couch: client.New(w.Couch, client.Options{}), Database: w.DB, Namespace: w.Namespace})
	require.NoError(t, err)
	defer r.Close()
	entries, _, err := r.Page(t.Context(), "", releases)
	require.NoError(t, err)
	assert.Len(t, entries, releases)
}
