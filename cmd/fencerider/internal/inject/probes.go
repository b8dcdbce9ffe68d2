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
	// tokenSetting gives the sidecar the token that the worker's probes show in tokenHeader.
	tokenSetting = config.Prefix + "SERVICE_PROBE_TOKEN"
	tokenHeader  = "Fencerider-Probe"
	tokenBytes   = 16
)

// setProbeToken gives the sidecar and the worker's probes one token. A workload keeps the token that it has. A new token is a
// hash of the workload and not random, so that injecting one file again replaces no pod.
func (w *workload) setProbeToken(token string) {
	if token == "" {
		// Hash only values, because comments, styles and the order of fields do not reach the cluster.
		values := []string{w.uid, w.title(), w.object.str("metadata", "namespace")}
		w.pod.get("containers").walk(func(n node) { values = append(values, n.Value) })
		slices.Sort(values)
		all, _ := json.Marshal(values) // texts always have a JSON form
		sum := sha256.Sum256(all)
		token = hex.EncodeToString(sum[:tokenBytes])
	}
	w.sidecar().get("env").named(tokenSetting).set("value", text(token))
	for _, get := range w.workerProbes() {
		get.list("httpHeaders").put(variable(tokenHeader, token))
	}
}

// workerProbes returns the field httpGet of each probe by which the sidecar restarts the worker, also of those that the user wrote.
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
