package inject

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// controllers has, for each kind of workload, the path to the spec that holds the template of its pods.
var controllers = map[string][]string{
	"apps/v1 Deployment": {"spec"}, "apps/v1 StatefulSet": {"spec"}, "apps/v1 DaemonSet": {"spec"}, "apps/v1 ReplicaSet": {"spec"},
	"batch/v1 Job": {"spec"}, "batch/v1 CronJob": {"spec", "jobTemplate", "spec"}, "v1 Pod": nil,
	kedaVersion + " ScaledJob": {"spec", "jobTargetRef"},
}

// workload is an object that runs pods.
type workload struct {
	kind string
	// pod is the spec of the template. A Pod is its own template, and has no controller.
	object, controller, template, pod node
	// live is set for an object that comes from a cluster, where it has the id uid.
	live bool
	uid  string
	// replaced maps fields, and under "env" variables, to their values before the first injection. null stands for none.
	replaced node
	// report has the lines for [Injector.Report].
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
		// With these fields kubectl apply conflicts with the controllers, and a later apply of the user's own file fails.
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
		w.warn("an upgrade of the Helm release %s can put the worker's direct addresses back; let its chart use the template fencerider.pod", release)
	}
	return w.inject(in)
}

// checkShape refuses a workload in which a field that is edited has the wrong type.
func (w *workload) checkShape() error {
	if len(w.pod.get("containers").items()) == 0 {
		return errors.New("has no list of containers in the spec of its pods")
	}
	for _, metadata := range []node{w.object.get("metadata"), w.template.get("metadata")} {
		for _, n := range []node{metadata, metadata.get("labels"), metadata.get("annotations")} {
			if n.exists() && !n.is(yaml.MappingNode) {
				return errors.New("metadata, labels and annotations must be mappings")
			}
		}
	}
	for _, parent := range append(w.containers(), w.pod) {
		for _, key := range []string{"containers", "initContainers", "volumes", "env", "volumeMounts"} {
			if list := parent.get(key); list.exists() && (!list.is(yaml.SequenceNode) || list.named("").exists()) {
				return fmt.Errorf("%s must be a list whose items have names", key)
			}
		}
	}
	return nil
}

func (w *workload) checkMutable() error {
	for _, owner := range w.object.get("metadata", "ownerReferences").items() {
		if owner.isTrue("controller") {
			return fmt.Errorf("is controlled by %s %s; change that one", owner.str("kind"), owner.str("name"))
		}
	}
	if w.live && (w.kind == "Pod" || w.kind == "Job") {
		return errors.New("exists in a cluster, where its containers cannot change; inject the file from which it is created")
	}
	return nil
}
