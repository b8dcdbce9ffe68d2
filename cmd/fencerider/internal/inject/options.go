package inject

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	// prefix begins every annotation.
	prefix = "fencerider/"
	// skipAnnotation keeps the sidecar out of a workload, with the value false.
	skipAnnotation = prefix + "inject"
	// recordAnnotation holds the values that were replaced.
	recordAnnotation = prefix + "replaced"
)

// Option is a choice for a workload. It is a flag of the command, and an annotation.
type Option struct {
	Name, Usage string
	// Lines is set where the value is a list, with one item a line.
	Lines bool
	// pattern matches the values, and patternHelp describes them.
	pattern, patternHelp string
}

const (
	objectName    = `[a-z0-9]([a-z0-9.-]*[a-z0-9])?`
	variableNames = `[\w.-]+(=/[^\s,]*)?(\s*,\s*[\w.-]+(=/[^\s,]*)?)*`
)

// Options lists every option.
var Options = []Option{
	{
		Name: "image", Usage: "`IMAGE` of the sidecar (default: the one that it has, or fencerider with this version)", pattern: `[\w./:@-]+`,
		patternHelp: "an image, such as registry.example.com/fencerider:v1.2.3",
	},
	{Name: "target", Usage: "one fixed `TARGET`; {pod} stands for the pod's name, {index} for its number (default: jobs name their targets)"},
	{
		Name: "policy", Usage: "`FILE` of the chart with the policy, or none (default: policy.yaml, and none with a target)",
		pattern: `[\w.-]+`, patternHelp: "the name of one of the chart's files, without a folder",
	},
	{Name: "set", Usage: "a setting of this sidecar as `NAME=VALUE`; can be repeated", Lines: true},
	{Name: "container", Usage: "`NAME` of the worker's container, where the pod has several"},
	{
		Name:    "couchdb-env",
		Usage:   "`VARIABLES` with the worker's address of CouchDB, each NAME or NAME=/path, or none (default: found by their values and names)",
		pattern: variableNames, patternHelp: "NAME or NAME=/path, with commas between",
	},
	{
		Name:    "amqp-env",
		Usage:   "`VARIABLES` with the worker's address of RabbitMQ, each NAME or NAME=/vhost, or none (default: found by their values and names)",
		pattern: variableNames, patternHelp: "NAME or NAME=/vhost, with commas between",
	},
	{Name: "probes", Usage: "`replace|keep` the worker's own startup and liveness probes", pattern: "replace|keep", patternHelp: "replace or keep"},
	{Name: "override", Usage: "`YAML` with other resources, securityContext, startupProbe or imagePullPolicy for the sidecar"},
	{Name: "name", Usage: "`NAME` of the chart's config maps (default: fencerider)", pattern: objectName, patternHelp: "the name of a config map"},
	{Name: "secret", Usage: "`NAME` of the secret with the passwords (default: fencerider)", pattern: objectName, patternHelp: "the name of a secret"},
}

// annotations returns the mapping that holds an annotation: that of the workload, or else that of its pods.
func (w *workload) annotations(key string) node {
	if own := w.object.get("metadata", "annotations"); own.get(key).exists() {
		return own
	}
	return w.template.get("metadata", "annotations")
}

func (w *workload) option(name string) string {
	return strings.TrimSpace(w.annotations(prefix + name).str(prefix + name))
}

// applyOptions writes flags into annotations, and checks all annotations. An empty flag removes its annotation.
func (w *workload) applyOptions(flags map[string]string) error {
	ofPods := w.template.mapping("metadata").mapping("annotations")
	known := []string{skipAnnotation, recordAnnotation}
	for _, o := range Options {
		key := prefix + o.Name
		known = append(known, key)
		if old := w.annotations(key).get(key); old.exists() && len(old.Content) > 0 {
			return fmt.Errorf("the annotation %s must be text: put it in quotes", key)
		}
		value, given := flags[o.Name]
		if o.Lines && value != "" {
			value = mergeSettings(w.option(o.Name) + "\n" + value)
		}
		switch {
		case !given:
		case value == "":
			w.annotations(key).remove(key)
			ofPods.remove(key)
		default:
			w.annotations(key).set(key, text(value))
		}
		if value := w.option(o.Name); value != "" && o.pattern != "" && !regexp.MustCompile("^(?:"+o.pattern+")$").MatchString(value) {
			return fmt.Errorf("--%s, or the annotation %s, must be %s", o.Name, key, o.patternHelp)
		}
	}
	for _, key := range append(ofPods.keys(), w.object.get("metadata", "annotations").keys()...) {
		if strings.HasPrefix(key, prefix) && !slices.Contains(known, key) {
			return fmt.Errorf("there is no annotation %s; known are %s", key, strings.Join(known, ", "))
		}
	}
	return nil
}
