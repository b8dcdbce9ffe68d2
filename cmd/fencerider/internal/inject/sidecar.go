package inject

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/deploy/helm"
)

const (
	sidecarName = "fencerider"
	// imageUser is the UID that the sidecar's image runs as by default.
	imageUser  = 65532
	graceField = "terminationGracePeriodSeconds"
	// defaultGrace is Kubernetes' default termination grace period, and sidecarGrace is the time
	// added to it for the sidecar, both in seconds. The sidecar needs extra time because it
	// receives SIGTERM only after the worker has exited.
	defaultGrace, sidecarGrace = 30, 30
)

func (w *workload) sidecar() node { return w.pod.get("initContainers").named(sidecarName) }

// inject adds the sidecar to the workload, or updates the sidecar that is already there.
func (w *workload) inject(in *Injector) error {
	imageAnnotated := w.option("image") != ""
	if err := w.applyOptions(in.Flags); err != nil {
		return err
	}
	image := cmp.Or(w.option("image"), w.sidecar().str("image"))
	if image == "" {
		image = in.Image
		w.warn("the sidecar uses the default image %s, which must already be on the cluster's nodes; "+
			"use --image to pull it from your registry instead", image)
	}
	if !imageAnnotated {
		// Store the image only in the container. If it were also saved as an annotation, the next
		// injection would revert a `kubectl set image`.
		w.annotations(prefix + "image").remove(prefix + "image")
	}
	names := strings.NewReplacer("@NAME@", cmp.Or(w.option("name"), sidecarName), "@SECRET@", cmp.Or(w.option("secret"), sidecarName))
	parts := mustParse(names.Replace(helm.Sidecar))
	sidecar := parts.get("sidecar")
	sidecar.set("image", text(image))
	if err := w.checkPodCompatible(parts); err != nil {
		return err
	}
	worker, err := w.chooseWorker()
	if err != nil {
		return err
	}
	env := sidecar.get("env")
	if err := cmp.Or(w.override(sidecar), w.matchWorkerUser(worker, sidecar), w.addSettings(env), w.addFixedKey(env), w.extendGrace(),
		w.configureWorker(worker, parts.get("worker"))); err != nil {
		return err
	}
	token := w.sidecar().get("env").named(tokenSetting).str("value")
	if list := w.pod.list("initContainers"); w.sidecar().exists() {
		list.put(sidecar)
	} else {
		list.Content = slices.Insert(list.Content, 0, sidecar.Node)
	}
	for _, volume := range parts.get("volumes").items() {
		w.pod.list("volumes").put(volume)
	}
	for _, label := range parts.get("labels").keys() {
		for _, owner := range []node{w.object, w.template} {
			owner.mapping("metadata").mapping("labels").set(label, parts.get("labels", label).clone())
		}
	}
	w.setProbeToken(token)
	return w.writeRecord()
}

// checkPodCompatible returns an error if the sidecar can't run in the pod, or if other processes
// could read its passwords or write under its leases.
func (w *workload) checkPodCompatible(parts node) error {
	switch {
	case w.pod.isTrue("hostNetwork"):
		return errors.New("hostNetwork isn't supported, because any process on the node could then write under the sidecar's leases")
	case w.pod.isTrue("shareProcessNamespace") || w.pod.isTrue("hostPID"):
		return errors.New("shareProcessNamespace and hostPID aren't supported, because the worker's processes " +
			"could then survive its restart and read the sidecar's passwords")
	case w.pod.str("os", "name") == "windows" || w.pod.str("nodeSelector", "kubernetes.io/os") == "windows":
		return errors.New("the pod runs on Windows, but the sidecar requires Linux")
	}
	for _, c := range w.containers() {
		if c == w.sidecar() && w.isInjected() {
			continue
		}
		if c.str("name") == sidecarName {
			return fmt.Errorf("the pod already has a container named %s that inject did not add; "+
				"remove that container and its volumes, or skip this workload with the annotation %s: \"false\"",
				sidecarName, skipAnnotation)
		}
		if strings.Contains(commandLine(c), "fencerider exec ") {
			return fmt.Errorf("container %s already runs a sidecar through `fencerider exec`; "+
				"change its command to start the worker directly", c.str("name"))
		}
		for _, port := range c.get("ports").items() {
			for _, v := range parts.get("sidecar", "env").items() {
				if n := port.str("containerPort"); strings.HasSuffix(v.str("value"), ":"+n) && cmp.Or(port.str("protocol"), "TCP") == "TCP" {
					return fmt.Errorf("container %s uses port %s, which the sidecar needs; "+
						"change the port, or skip this workload with the annotation %s: \"false\"", c.str("name"), n, skipAnnotation)
				}
			}
		}
	}
	for _, volume := range parts.get("volumes").items() {
		if name := volume.str("name"); w.pod.get("volumes").named(name).exists() && !w.isInjected() {
			return fmt.Errorf("the pod already has a volume named %s, and the sidecar needs that name; rename the volume", name)
		}
	}
	return nil
}

func (w *workload) override(sidecar node) error {
	allowed := []string{"resources", "securityContext", "startupProbe", "imagePullPolicy"}
	fields, err := parse(w.option("override"))
	if err != nil || fields.exists() && !fields.is(yaml.MappingNode) {
		return errors.New("--override must be a YAML mapping, such as {resources: {limits: {cpu: 2, memory: 1Gi}}}")
	}
	for _, key := range fields.keys() {
		if !slices.Contains(allowed, key) {
			return fmt.Errorf("--override cannot replace %s; it supports only %s", key, strings.Join(allowed, ", "))
		}
		sidecar.set(key, fields.get(key))
	}
	return nil
}

func (w *workload) extendGrace() error {
	grace, ok := w.pod.integer(graceField, defaultGrace)
	if !ok {
		return fmt.Errorf("%s must be a number", graceField)
	}
	if w.replaced.index(graceField) < 0 {
		w.replace(w.pod, graceField, number(grace+sidecarGrace))
	}
	return nil
}

// matchWorkerUser makes the sidecar run as the same user as the worker, because only root and the
// sidecar's own user can open its Unix sockets.
func (w *workload) matchWorkerUser(worker, sidecar node) error {
	const field, unknown = "runAsUser", -1
	ofPod, podOK := w.pod.get("securityContext").integer(field, unknown)
	ofWorker, workerOK := worker.get("securityContext").integer(field, ofPod)
	switch {
	case !podOK || !workerOK:
		return fmt.Errorf("%s must be a number", field)
	case sidecar.get("securityContext", field).exists():
	case ofWorker > 0 && ofWorker != ofPod:
		sidecar.mapping("securityContext").set(field, number(ofWorker))
	case ofPod == 0:
		sidecar.mapping("securityContext").set(field, number(imageUser))
	case ofWorker == unknown && (runsFollow(worker) || w.option("policy") == "none"):
		w.warn("container %s can open the sidecar's sockets only if it runs as root or as UID %d; "+
			"if it runs as another user, set its securityContext.runAsUser so that the sidecar runs as the same user",
			worker.str("name"), imageUser)
	}
	return nil
}
