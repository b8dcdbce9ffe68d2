package inject

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

var placeholder = regexp.MustCompile(`\{\w*\}`)

// addFixedKey adds the fixed key from --target, if there is one, to the sidecar's environment. It
// refuses a workload whose pods would all compete for the same key.
func (w *workload) addFixedKey(env node) error {
	key := escapeReferences(w.option("target"))
	if key == "" {
		if strings.HasSuffix(w.kind, "Job") {
			w.warn("the sidecar stops whenever a pod finishes, which requeues the jobs that it has fetched; " +
				"on a quorum queue, the delivery limit can then drop those jobs, so use a classic queue " +
				"or set delivery-limit to -1 (before RabbitMQ 4.3, don't combine -1 with a single active consumer)")
		}
		w.restore(w.controller, "strategy")
		return nil
	}
	const other = leaseclient.DefaultComponent
	sample := leaseclient.Identity{
		TenantID: other, ProgramID: other, TargetNamespace: other, ActorName: other, WorkflowName: other, OperationClass: other,
		TargetID: placeholder.ReplaceAllString(w.option("target"), "0"),
	}
	if _, err := sample.NormalizeTyped(); err != nil {
		return err
	}
	perPod := placeholder.FindAllString(key, -1)
	for _, p := range perPod {
		name, field, err := w.podField(p)
		if err != nil {
			return err
		}
		env.put(mustParse(fmt.Sprintf("name: %s\nvalueFrom: {fieldRef: {fieldPath: %q}}", name, field)))
		key = strings.ReplaceAll(key, p, "$("+name+")")
	}
	env.put(variable(fixedKeySetting, key))
	if len(perPod) > 0 {
		return nil
	}
	replicas, _ := w.controller.integer("replicas", 1)
	parallelism, _ := w.controller.integer("parallelism", 1)
	if w.kind == "ScaledJob" {
		const kedaDefault = 100
		replicas, _ = w.object.get("spec").integer("maxReplicaCount", kedaDefault)
	}
	if replicas > 1 || parallelism > 1 || w.kind == "DaemonSet" {
		return errors.New("the workload runs several pods, but only one can hold the lease on the fixed key and the rest would wait; " +
			"run a single pod, or use a StatefulSet or an indexed Job with {pod} or {index} in --target")
	}
	if w.kind == "Deployment" {
		// Stop the old pod first, because the new pod can't become ready until the old one releases
		// the lease. The Recreate strategy won't do: it starts no new pod while the old one is
		// stuck on a dead node.
		w.replace(w.controller, "strategy", mustParse("type: RollingUpdate\nrollingUpdate: {maxSurge: 0, maxUnavailable: 1}"))
	}
	return nil
}

// podField returns the environment variable that stands in for the placeholder p ({pod} or
// {index}), and the downward API field from which Kubernetes fills it.
func (w *workload) podField(p string) (name, field string, err error) {
	switch {
	case p == "{pod}" && (w.kind == "StatefulSet" || w.kind == "Pod"):
		return "POD_NAME", "metadata.name", nil
	case p == "{pod}":
		return "", "", errors.New("{pod} in --target needs a StatefulSet or a Pod; in other workloads a replacement pod gets a new name, " +
			"so its lease wouldn't fence the old pod")
	case p == "{index}" && w.kind == "StatefulSet":
		return "POD_INDEX", "metadata.labels['apps.kubernetes.io/pod-index']", nil
	case p == "{index}" && w.controller.str("completionMode") == "Indexed":
		return "POD_INDEX", "metadata.annotations['batch.kubernetes.io/job-completion-index']", nil
	case p == "{index}":
		return "", "", errors.New("{index} in --target needs a StatefulSet, or a Job with completionMode: Indexed")
	}
	return "", "", fmt.Errorf("--target contains the unknown placeholder %s; only {pod} and {index} are supported", p)
}
