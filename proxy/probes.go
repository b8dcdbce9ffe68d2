package proxy

import (
	"crypto/subtle"
	"net"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/handover"
)

// probeHeader carries the token with which the kubelet proves a probe of the worker's container.
const probeHeader = "Fencerider-Probe"

// Probes says which requests to the admin listener are the kubelet's probes of the worker's container. Such probes tell the
// sidecar that there is a new worker, so a forged one lets the writes of the old worker pass. The zero value trusts none.
type Probes struct {
	// Token is the secret that the pod's manifest gives to both the sidecar and the probes.
	Token string
	// TrustUserAgent trusts the kubelet's User-Agent if there is no token. The manifests of released versions need that.
	TrustUserAgent bool
}

// kubeletProbe reports whether a request is a probe of the kubelet, and when it was sent. Other requests say nothing about the
// worker's container.
func (s *Sidecar) kubeletProbe(r *http.Request) (sent time.Time, ok bool) {
	c, _ := r.Context().Value(connKey{}).(*net.TCPConn)
	if c == nil || !strings.HasPrefix(r.UserAgent(), "kube-probe/") {
		return time.Time{}, false
	}
	probes := s.opts.Probes
	if probes.Token != "" && subtle.ConstantTimeCompare([]byte(r.Header.Get(probeHeader)), []byte(probes.Token)) == 1 {
		return handover.LastReceived(c), true
	}
	trusted := probes.Token == "" && probes.TrustUserAgent
	s.probeWarning.Do(func() {
		text := "a probe of the worker lacks the sidecar's token and is ignored: it restarts no worker"
		if trusted {
			text = "probes of the worker have no token: whoever reaches the admin listener can pose as the kubelet and end a lost job"
		}
		s.log.Warn(text, zap.String("from", r.RemoteAddr), zap.String("remedy", "run `fencerider inject` on the workload, or upgrade its chart"))
	})
	return handover.LastReceived(c), trusted
}

// serveWorkerLiveness is the liveness probe of the worker's container: it fails while the worker must
// be restarted and the lease for the next one is held.
func (s *Sidecar) serveWorkerLiveness(w http.ResponseWriter, r *http.Request) {
	if sent, ok := s.kubeletProbe(r); ok && !s.handover.HandleLivenessProbe(sent) {
		api.Respond(w, http.StatusServiceUnavailable, map[string]string{"status": "the worker must be restarted: it has lost its lease or its consumer"})
		return
	}
	api.Respond(w, http.StatusOK, map[string]string{"status": "alive"})
}

// serveWorkerStartup is the startup probe of the worker's container. It never fails.
func (s *Sidecar) serveWorkerStartup(w http.ResponseWriter, r *http.Request) {
	if sent, ok := s.kubeletProbe(r); ok {
		if !s.handover.NeedsRestart() {
			s.noConsumer.reset() // otherwise the handover does that
		}
		s.handover.HandleStartupProbe(sent)
	}
	api.Respond(w, http.StatusOK, map[string]string{"status": "started"})
}
