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

// probeHeader is the HTTP header that carries the secret token, which authenticates the kubelet's
// probes of the worker's container.
const probeHeader = "Fencerider-Probe"

// Probes configures how the sidecar authenticates the kubelet's probes of the worker's container,
// which arrive on the admin listener. The sidecar uses these probes to detect that the worker has
// been replaced, so a forged probe would let the old worker's writes through. The zero value trusts
// no probes.
type Probes struct {
	// Token is the secret that the pod's manifest gives to both the sidecar and the probes.
	Token string
	// TrustUserAgent makes the sidecar trust any request with the kubelet's User-Agent when Token
	// is empty. Manifests from earlier releases need this, because they set no token.
	TrustUserAgent bool
}

// kubeletProbe reports whether r is a trusted kubelet probe, and when it was sent. Only such probes
// may be used to infer the state of the worker's container.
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
		text := "ignoring a Kubernetes probe of the worker that lacks the sidecar's probe token; such probes can't restart the worker"
		if trusted {
			text = "the worker's Kubernetes probes have no token, so anyone who can reach the admin listener can impersonate " +
				"the kubelet and make the sidecar believe that a stale attempt has stopped"
		}
		s.log.Warn(text, zap.String("from", r.RemoteAddr),
			zap.String("remedy", "run `fencerider inject` on the workload, or upgrade its Helm chart"))
	})
	return handover.LastReceived(c), trusted
}

// serveWorkerLiveness serves the liveness probe of the worker's container. The probe fails when the
// worker must be restarted and the sidecar already holds the lease for its replacement.
func (s *Sidecar) serveWorkerLiveness(w http.ResponseWriter, r *http.Request) {
	if sent, ok := s.kubeletProbe(r); ok && !s.handover.HandleLivenessProbe(sent) {
		api.Respond(w, http.StatusServiceUnavailable, map[string]string{"status": "the worker must be restarted: it has lost its lease or its consumer"})
		return
	}
	api.Respond(w, http.StatusOK, map[string]string{"status": "alive"})
}

// serveWorkerStartup serves the startup probe of the worker's container, from which the sidecar
// learns that a new worker has started. The probe always succeeds.
func (s *Sidecar) serveWorkerStartup(w http.ResponseWriter, r *http.Request) {
	if sent, ok := s.kubeletProbe(r); ok {
		if !s.handover.NeedsRestart() {
			s.noConsumer.reset() // If a restart is pending, the handover resets the timer instead.
		}
		s.handover.HandleStartupProbe(sent)
	}
	api.Respond(w, http.StatusOK, map[string]string{"status": "started"})
}
