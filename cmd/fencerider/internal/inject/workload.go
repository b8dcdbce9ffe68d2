package inject

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// controllers maps each supported "apiVersion kind" to the path of the spec that contains its pod
// template.
var controllers = map[string][]string{
	"apps/v1 Deployment": {"spec"}, "apps/v1 StatefulSet": {"spec"}, "apps/v1 DaemonSet": {"spec"}, "apps/v1 ReplicaSet": {"spec"},
	"batch/v1 Job": {"spec"}, "batch/v1 CronJob": {"spec", "jobTemplate", "spec"}, "v1 Pod": nil,
	kedaVersion + " ScaledJob": {"spec", "jobTargetRef"},
}

// workload is a Kubernetes object that runs pods, such as a Deployment, while it is being edited.
type workload struct {
	kind string
	// controller is the spec that contains the pod template, and pod is the template's own spec.
	// For a bare Pod, template is the object itself and controller is the zero node.
	object, controller, template, pod node
	// live is set if the object was exported from a cluster, in which case uid is its metadata.uid.
	live bool
	uid  string
	// replaced holds the values that fields had before the first injection, with environment
	// variables under "env". A null value means that the field or variable didn't exist.
	replaced node
	// warnings and report collect this workload's lines for [Injector.Result] and
	// [Injector.Report].
	warnings, report []string
}

func newWorkload(object node) (_ *workload, known bool) {
	w := &workload{kind: object.str("kind"), object: object, template: object, uid: object.str("metadata", "uid")}
	w.live = w.uid != ""
	path, known := controllers[object.str("apiVersion")+" "+w.kind]
	if path != nil {
		w.controller = object.get(path...)
		w.template = w.controller.get("template")
	}
	w.pod = w.template.get("spec")
	return w, known
}

func (w *workload) title() string {
	return strings.TrimSpace(w.kind + " " + cmp.Or(w.object.str("metadata", "name"), w.object.str("metadata", "generateName")))
}

func (w *workload) warn(format string, args ...any) {
	w.warnings = append(w.warnings, w.title()+": "+fmt.Sprintf(format, args...))
}

func (w *workload) containers() []node {
	return slices.Concat(w.pod.get("initContainers").items(), w.pod.get("containers").items())
}

func (w *workload) edit(in *Injector) error {
	switch wanted := strings.ToLower(w.option("inject")); {
	case in.Undo:
	case wanted == "false":
		return nil
	case wanted != "" && wanted != "true":
		return fmt.Errorf(`the annotation %s must be "true" or "false"`, skipAnnotation)
	}
	if err := cmp.Or(w.checkShape(), w.checkMutable(), w.readRecord()); err != nil {
		return err
	}
	if w.live {
		// Remove the fields that the cluster manages. They would make `kubectl apply` conflict with
		// the controllers, and make a later apply of the user's own file fail.
		w.object.remove("status")
		metadata := w.object.get("metadata")
		metadata.remove("uid", "resourceVersion", "generation", "creationTimestamp", "managedFields")
		metadata.get("annotations").remove("kubectl.kubernetes.io/last-applied-configuration", "deployment.kubernetes.io/revision")
		metadata.prune("annotations")
	}
	if in.Undo {
		return w.undo()
	}
	if release := w.object.str("metadata", "annotations", "meta.helm.sh/release-name"); release != "" {
		w.warn("upgrading the Helm release %s can restore the worker's direct addresses, which bypass the sidecar; "+
			"to prevent that, use the fencerider.pod template in the release's chart", release)
	}
	return w.inject(in)
}

// checkShape returns an error if any field that inject edits has the wrong YAML type.
func (w *workload) checkShape() error {
	if len(w.pod.get("containers").items()) == 0 {
		return errors.New("the pod spec has no \"containers\" list, or the list is empty")
	}
	for _, metadata := range []node{w.object.get("metadata"), w.template.get("metadata")} {
		for _, n := range []node{metadata, metadata.get("labels"), metadata.get("annotations")} {
			if n.exists() && !n.is(yaml.MappingNode) {
				return errors.New("metadata, labels and annotations must be YAML mappings")
			}
		}
	}
	for _, parent := range append(w.containers(), w.pod) {
		for _, key := range []string{"containers", "initContainers", "volumes", "env", "volumeMounts"} {
			if list := parent.get(key); list.exists() && (!list.is(yaml.SequenceNode) || list.named("").exists()) {
				return fmt.Errorf("%s must be a list in which every item has a \"name\" field", key)
			}
		}
	}
	return nil
}

func (w *workload) checkMutable() error {
	for _, owner := range w.object.get("metadata", "ownerReferences").items() {
		if owner.isTrue("controller") {
			return fmt.Errorf("the workload is controlled by %s %s, which would overwrite any changes; "+
				"add the sidecar to that owner instead", owner.str("kind"), owner.str("name"))
		}
	}
	if w.live && (w.kind == "Pod" || w.kind == "Job") {
		return errors.New("the workload already exists in a cluster, and Kubernetes doesn't allow adding containers " +
			"to an existing Pod or Job; run inject on the manifest that creates it")
	}
	return nil
}
