package proxy

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"go.uber.org/zap"
)

func TestOnlyKubeletProbesAreTrusted(t *testing.T) {
	for name, tc := range map[string]struct {
		probes   Probes
		shown    string
		believed bool
	}{
		"right token":           {Probes{Token: "t", TrustUserAgent: true}, "t", true},
		"wrong token":           {Probes{Token: "t", TrustUserAgent: true}, "u", false},
		"no token shown":        {Probes{Token: "t", TrustUserAgent: true}, "", false},
		"released manifest":     {Probes{TrustUserAgent: true}, "", true},
		"outside of Kubernetes": {Probes{}, "", false},
	} {
		s := &Sidecar{opts: Options{Health: Health{Probes: tc.probes}}, log: zap.NewNop()}
		r := httptest.NewRequestWithContext(context.WithValue(t.Context(), connKey{}, &net.TCPConn{}), http.MethodGet, "/worker/livez", nil)
		r.Header.Set("User-Agent", "kube-probe/1.29")
		r.Header.Set(probeHeader, tc.shown)
		if _, believed := s.kubeletProbe(r); believed != tc.believed {
			t.Errorf("%s: the probe is believed: %v, want %v", name, believed, tc.believed)
		}
	}
}
