package registry_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
)

func TestRegistryReplacesAConnectionAfterItsLifetime(t *testing.T) {
	var peers sync.Map
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, used := peers.LoadOrStore(r.RemoteAddr, true); used {
			t.Error("a connection is used after its lifetime")
		}
		_, _ = w.Write([]byte(`{}`))
	}))
	defer srv.Close()
	r, err := registry.Open(registry.Options{Couch: client.New(&url.URL{Scheme: "http", Host: srv.Listener.Addr().String()}, client.Options{Lifetime: time.Nanosecond}), Namespace: "ns"})
	require.NoError(t, err)
	defer func() { _ = r.Close() }()
	for range 3 {
		require.NoError(t, r.Ready(t.Context()))
	}
}
