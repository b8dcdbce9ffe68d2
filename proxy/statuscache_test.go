package proxy

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

func TestOnlyALocalCallerSeesTheFleet(t *testing.T) {
	s := &Sidecar{opts: Options{Reports: Reports{Why: &why.Explainer{}}}}
	for _, c := range []struct {
		peer, host, header string
		sees               bool
	}{
		{peer: "127.0.0.1:1", host: "127.0.0.1:9464", sees: true},
		{peer: "[::1]:1", host: "[::1]:9464", sees: true},
		{peer: "127.0.0.1:1", host: "LocalHost", sees: true},
		{peer: "192.0.2.1:1", host: "localhost:9464"},
		{peer: "127.0.0.1:1", host: "localhost.example.com:9464"},
		{peer: "127.0.0.1:1", host: ""},
		{peer: "127.0.0.1:1", host: "localhost", header: "X-Forwarded-For"},
		{peer: "127.0.0.1:1", host: "localhost", header: "Forwarded"},
	} {
		r := &http.Request{RemoteAddr: c.peer, Host: c.host, Header: http.Header{c.header: {"192.0.2.1"}}}

		assert.Equal(t, c.sees, s.maySeeFleet(r), "%+v", c)
	}

	s.opts.Workers = &workers.Workers{}
	assert.False(t, s.maySeeFleet(&http.Request{RemoteAddr: "127.0.0.1:1", Host: "localhost"}), "a sidecar of several workers")
}

// countingStore counts the readings of the sidecars' reports, with which each overview and each answer begins. All of them fail.
type countingStore struct {
	why.Store
	readings *atomic.Int32
}

func (s countingStore) Shards(context.Context) (int, error) {
	s.readings.Add(1)
	return 0, &leaseclient.Error{Code: leaseclient.CodeUnavailable}
}

func TestStatusPageIsCachedForFiveSeconds(t *testing.T) {
	var readings, probes atomic.Int32
	r := start(t)
	opts := r.opts
	opts.Why, opts.About = &why.Explainer{Store: countingStore{readings: &readings}}, func() roster.About { return roster.About{} }
	opts.Checks = []Check{{Name: "lease_store", Probe: func(context.Context) error { probes.Add(1); return nil }}}
	s := &Sidecar{opts: opts, log: r.log, hub: r.hub, leases: r.leases, jobs: r.jobs}
	look := func(query string) *httptest.ResponseRecorder {
		request, page := httptest.NewRequest(http.MethodGet, "http://localhost/"+query, nil), httptest.NewRecorder()
		request.RemoteAddr = "127.0.0.1:1"
		s.servePage(page, request)
		return page
	}
	// manyLook has twenty callers load the page four times a second, for 12 s.
	manyLook := func(query func(caller int) string) {
		var callers sync.WaitGroup
		for caller := range 20 {
			callers.Go(func() {
				for start := time.Now(); time.Since(start) < 12*time.Second; time.Sleep(time.Second / 4) {
					look(query(caller))
				}
			})
		}
		callers.Wait()
	}

	synctest.Test(t, func(t *testing.T) {
		manyLook(func(int) string { return "" })
		assert.EqualValues(t, 3, readings.Swap(0))
		assert.EqualValues(t, 3, probes.Swap(0))

		manyLook(func(caller int) string { return fmt.Sprint("?key=", caller) })
		assert.EqualValues(t, 3, readings.Load())
		assert.Zero(t, probes.Load())

		early := look("?key=other")
		assert.Equal(t, http.StatusTooManyRequests, early.Code)
		assert.Contains(t, early.Body.String(), `http-equiv="refresh" content="3"`)
		assert.NotContains(t, early.Body.String()+look("").Body.String(), "<input", "a reload would empty the field")
		question := look("?why").Body.String()
		assert.Contains(t, question, "<input")
		assert.NotContains(t, question, "refresh")

		time.Sleep(3 * time.Second)
		assert.Contains(t, look("?key=other").Body.String(), "The lookup failed")
	})
}

func TestReleasedLeasesDoNotEvictLostLeases(t *testing.T) {
	r := NewRecent()
	r.recordLeaseEnd(leaseclient.Lease{LeaseID: "revoked"}, leaseclient.LossRevoked, false)
	for n := range maxRecent {
		r.recordLeaseEnd(leaseclient.Lease{LeaseID: fmt.Sprint(n)}, leaseclient.LossReleased, false)
	}
	r.recordLeaseEnd(leaseclient.Lease{LeaseID: "unfinished"}, leaseclient.LossReleased, true)

	lost, healthy := r.endedLeases()

	require.Len(t, lost, 2)
	assert.Equal(t, "unfinished revoked", lost[0].LeaseID+" "+lost[1].LeaseID)
	assert.Len(t, healthy, maxRecent-1)
}

func TestStatusPageHasNoColumnOfDefaults(t *testing.T) {
	const usual = leaseclient.DefaultComponent
	id := leaseclient.Identity{TargetID: "x", TenantID: usual, ProgramID: usual, TargetNamespace: usual, ActorName: "crawler"}
	var html strings.Builder

	require.NoError(t, page.Execute(&html, pageView{Status: control.Status{Leases: []control.HeldLease{{Lease: api.Lease{Identity: id}}}}}))

	assert.NotContains(t, html.String(), usual)
	assert.Contains(t, html.String(), `<td data-name="actor">crawler`)
}
