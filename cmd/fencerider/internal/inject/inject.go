package inject

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Injector reads Kubernetes manifests and adds the sidecar to their workloads, or removes it.
type Injector struct {
	// Flags holds values for [Options], by option name. They override each workload's annotations.
	Flags map[string]string
	// Image is the default sidecar image. It is used if a workload has neither an image option nor
	// an existing sidecar.
	Image string
	// Undo removes the sidecar instead of adding it.
	Undo bool

	documents, warnings, report []string
	workloads                   int
	keda                        kedaChecker
}

// Read edits the manifests in one file and adds them to the result. The file can be YAML or JSON,
// and can contain any number of objects and Lists.
func (in *Injector) Read(r io.Reader) error {
	documents, err := readDocuments(r)
	if err != nil {
		return err
	}
	var refusals []error
	lines := 0
	for _, source := range documents {
		out, err := in.editDocument(source, lines)
		refusals = append(refusals, err)
		if strings.TrimSpace(out) != "" {
			in.documents = append(in.documents, strings.TrimSuffix(out, "\n")+"\n")
		}
		lines += strings.Count(source, "\n") + 1
	}
	return errors.Join(refusals...)
}

// Result returns all manifests as one YAML stream, along with warnings for the user. It fails if
// the input contained no workload.
func (in *Injector) Result() (manifests string, warnings []string, err error) {
	if in.workloads == 0 {
		return "", in.warnings, errors.New("the input contains no workload; " +
			"expected a Deployment, StatefulSet, DaemonSet, ReplicaSet, Job, CronJob, ScaledJob or Pod")
	}
	return strings.Join(in.documents, "---\n"), append(in.warnings, in.keda.warnings()...), nil
}

// editDocument edits the workloads in one YAML document and returns the new text. A document
// without workloads is returned unchanged.
func (in *Injector) editDocument(source string, linesBefore int) (string, error) {
	doc, err := parseDocument(source, linesBefore)
	if err != nil {
		return "", withLikelyCause(err, source)
	}
	if !doc.exists() {
		return source, nil
	}
	object, before := node{doc.Content[0]}, in.workloads
	if object.str("kind") == "" && object.Tag != "!!null" {
		return "", fmt.Errorf("line %d: not a Kubernetes object, because it has no \"kind\" field; "+
			"if this is the output of kubectl get, add -o yaml", linesBefore+object.Line)
	}
	if err := in.editObject(object); err != nil || in.workloads == before {
		return source, err
	}
	return format(doc, source)
}

func (in *Injector) editObject(object node) error {
	if strings.HasSuffix(object.str("kind"), "List") && object.get("items").is(yaml.SequenceNode) {
		var refusals []error
		for _, item := range object.get("items").items() {
			refusals = append(refusals, in.editObject(item))
		}
		return errors.Join(refusals...)
	}
	w, known := newWorkload(object)
	var err error
	if known {
		in.workloads++
		err = w.edit(in)
	} else if runsContainers(object) {
		w.warn("no sidecar was added, because inject doesn't support this kind of workload (apiVersion %q)", object.str("apiVersion"))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", w.title(), err)
	}
	in.warnings = append(in.warnings, w.warnings...)
	in.report = append(in.report, w.report...)
	in.keda.add(w)
	return nil
}

// runsContainers reports whether a list of containers appears anywhere in the object's spec.
func runsContainers(object node) (found bool) {
	if spec := object.get("spec"); spec.exists() {
		spec.walk(func(n node) { found = found || len(n.get("containers").items()) > 0 })
	}
	return found
}
