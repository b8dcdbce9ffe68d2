package inject

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config"
)

const (
	// tokenSetting is the sidecar setting that holds the probe token. The worker's probes
	// authenticate by sending that token in the tokenHeader header.
	tokenSetting = config.Prefix + "SERVICE_PROBE_TOKEN"
	tokenHeader  = "Fencerider-Probe"
	tokenBytes   = 16
)

// setProbeToken sets the same token on the sidecar and on the worker's probes. token is the
// workload's existing token, or empty to generate one. A new token is a hash of the workload
// instead of a random value, so that injecting the same file again doesn't trigger a rollout.
func (w *workload) setProbeToken(token string) {
	if token == "" {
		// Hash only the sorted values, so that changing comments, quoting or field order doesn't
		// change the token.
		values := []string{w.uid, w.title(), w.object.str("metadata", "namespace")}
		w.pod.get("containers").walk(func(n node) { values = append(values, n.Value) })
		slices.Sort(values)
		all, _ := json.Marshal(values) // marshaling strings can't fail
		sum := sha256.Sum256(all)
		token = hex.EncodeToString(sum[:tokenBytes])
	}
	w.sidecar().get("env").named(tokenSetting).set("value", text(token))
	for _, get := range w.workerProbes() {
		get.list("httpHeaders").put(variable(tokenHeader, token))
	}
}

// workerProbes returns the httpGet field of each of the worker's probes that points at the sidecar.
// The sidecar uses these probes to make the kubelet restart the worker. Probes that the user wrote
// by hand are included.
func (w *workload) workerProbes() []node {
	var found []node
	worker := w.pod.get("containers").named(w.replaced.str("container"))
	for field, path := range map[string]string{"startupProbe": "/worker/startupz", "livenessProbe": "/worker/livez"} {
		if get := worker.get(field, "httpGet"); strings.HasPrefix(get.str("path"), path) {
			found = append(found, get)
		}
	}
	return found
}
