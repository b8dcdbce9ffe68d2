package inject

import (
	"cmp"
	"fmt"
	"path"
	"strings"
)

// probeFields lists the probes whose failure makes the kubelet restart a container.
var probeFields = []string{"startupProbe", "livenessProbe"}

// chooseWorker returns the container that runs the worker. A pod can have only one worker
// container. When that container restarts, the sidecar lets the whole pod write under the next
// lease, which would include a second worker that hadn't restarted.
func (w *workload) chooseWorker() (node, error) {
	containers := w.pod.get("containers")
	var names []string
	for _, c := range containers.items() {
		names = append(names, c.str("name"))
	}
	before := w.replaced.str("container")
	name := cmp.Or(w.option("container"), before, w.template.str("metadata", "annotations", "kubectl.kubernetes.io/default-container"))
	if name == "" && len(names) == 1 {
		name = names[0]
	}
	switch {
	case !containers.named(name).exists():
		return node{}, fmt.Errorf("can't tell which container is the worker; set --container to one of %s", strings.Join(names, ", "))
	case name != before && containers.named(before).exists():
		return node{}, fmt.Errorf("the sidecar was already added for container %s; "+
			"remove it with --undo before adding it for container %s", before, name)
	}
	w.replaced.set("container", text(name))
	return containers.named(name), nil
}

// configureWorker applies the "worker" section of the chart's sidecar.yaml to the worker's
// container: the server addresses, the socket mount and the probes.
func (w *workload) configureWorker(worker, part node) error {
	for _, v := range part.get("env").items() {
		if s, isAddress := servers[v.str("name")]; !isAddress {
			w.setVariable(worker, v.str("name"), v.str("value"))
		} else if err := w.redirect(worker, s, v); err != nil {
			return err
		}
	}
	w.warnOfBypasses(worker)
	for _, mount := range part.get("volumeMounts").items() {
		for _, own := range worker.get("volumeMounts").items() {
			if path.Clean(own.str("mountPath")) == mount.str("mountPath") && own.str("name") != mount.str("name") {
				return fmt.Errorf("container %s mounts volume %s at %s, which is needed for the sidecar's sockets; "+
					"mount the volume at a different path", worker.str("name"), own.str("name"),
					mount.str("mountPath"))
			}
		}
		worker.list("volumeMounts").put(mount)
	}
	return w.addProbes(worker, part)
}

func (w *workload) addProbes(worker, part node) error {
	choice := w.option("probes")
	if choice == "keep" && !runsFollow(worker) {
		w.warn("with --probes keep, nothing restarts container %s after it loses a lease, "+
			"unless its image starts the worker with `fencerider follow --restart --`", worker.str("name"))
	}
	for _, field := range probeFields {
		switch own := worker.get(field); {
		case choice == "keep" || choice == "" && runsFollow(worker):
			w.restore(worker, field)
		case own.str("httpGet", "path") == part.str(field, "httpGet", "path"):
			// The probe already points at the sidecar. Leave it alone, because the user may have
			// tuned its timing.
		case own.exists() && choice == "":
			return fmt.Errorf("container %s already has a %s, but the sidecar needs that probe to restart a worker that loses its lease; "+
				"use --probes replace, or start the worker with `fencerider follow --restart --` and use --probes keep", worker.str("name"), field)
		default:
			w.replace(worker, field, part.get(field))
		}
	}
	return nil
}

func commandLine(container node) string {
	var words []string
	for _, word := range append(container.get("command").items(), container.get("args").items()...) {
		words = append(words, word.str())
	}
	return strings.Join(words, " ")
}

// runsFollow reports whether the container's command uses `fencerider follow`, which restarts the
// worker without the help of probes.
func runsFollow(worker node) bool { return strings.Contains(commandLine(worker), "fencerider follow ") }
