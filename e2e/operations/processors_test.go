package operations

import (
	"net/http"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestCheckOfAnAPIKeyTakesAllProcessors(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	settings := apiKeySettings(t)
	_, key := createKey(w, t, settings, "--may", "targets:read", "--allow", "*:*:*:*")
	api := harness.FreeAddr(t)
	s := w.Start("plain", append(settings, "FENCERIDER_API_LISTEN="+api, "GOMAXPROCS=")...)
	s.WaitReady()
	processors := func() float64 { return s.Metric("go_sched_gomaxprocs_threads") }
	leasetest.Eventually(t, "the idle sidecar has one processor", func() bool { return processors() == 1 })
	r, err := http.NewRequest(http.MethodGet, "http://"+api+"/v1/events", nil)
	require.NoError(t, err)
	r.Header.Set("Authorization", "Bearer "+key)

	_, err = w.Send(r)

	require.NoError(t, err)
	assert.Equal(t, runtime.NumCPU() > 1, processors() > 1)
	leasetest.Eventually(t, "the sidecar has one processor again", func() bool { return processors() == 1 })
}
