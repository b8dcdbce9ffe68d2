package inject

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	// prefix is the prefix of all annotations that inject reads or writes.
	prefix = "fencerider/"
	// skipAnnotation excludes a workload from injection when it is set to "false".
	skipAnnotation = prefix + "inject"
	// recordAnnotation stores the original values that inject replaced, so that --undo can restore
	// them.
	recordAnnotation = prefix + "replaced"
)

// Option is a per-workload setting, which can be given as a flag of `fencerider inject` or as an
// annotation on the workload.
type Option struct {
	Name, Usage string
	// Lines is set if the option's value is a list with one item per line.
	Lines bool
	// pattern is a regular expression for valid values, and patternHelp describes those values in
	// error messages.
	pattern, patternHelp string
}

const (
	objectName    = `[a-z0-9]([a-z0-9.-]*[a-z0-9])?`
	variableNames = `[\w.-]+(=/[^\s,]*)?(\s*,\s*[\w.-]+(=/[^\s,]*)?)*`
)

// Options lists all per-workload options of `fencerider inject`.
var Options = []Option{
	{
		Name: "image", Usage: "the sidecar's container `IMAGE` (default: its current image, or fencerider tagged with this version)",
		pattern:     `[\w./:@-]+`,
		patternHelp: "an image reference, such as registry.example.com/fencerider:v1.2.3",
	},
	{
		Name: "target", Usage: "run as a singleton under the fixed key `TARGET`; {pod} expands to the pod's name and {index} to its ordinal " +
			"(default: each job has its own key)",
	},
	{
		Name: "policy", Usage: "name of the policy `FILE` in the Helm chart, or none (default: policy.yaml, or none with --target)",
		pattern: `[\w.-]+`, patternHelp: "the name of one of the Helm chart's files, without a directory",
	},
	{Name: "set", Usage: "a sidecar setting, as `NAME=VALUE`; can be repeated", Lines: true},
	{Name: "container", Usage: "`NAME` of the worker's container, if the pod has several"},
	{
		Name: "couchdb-env",
		Usage: "environment `VARIABLES` that hold the worker's CouchDB address, each as NAME or NAME=/path, or none " +
			"(default: detected from their names and values)",
		pattern: variableNames, patternHelp: "a comma-separated list of NAME or NAME=/path",
	},
	{
		Name: "amqp-env",
		Usage: "environment `VARIABLES` that hold the worker's RabbitMQ address, each as NAME or NAME=/vhost, or none " +
			"(default: detected from their names and values)",
		pattern: variableNames, patternHelp: "a comma-separated list of NAME or NAME=/vhost",
	},
	{Name: "probes", Usage: "`replace|keep` the worker's own startup and liveness probes", pattern: "replace|keep", patternHelp: "replace or keep"},
	{Name: "override", Usage: "`YAML` that overrides the sidecar's resources, securityContext, startupProbe or imagePullPolicy"},
	{
		Name: "name", Usage: "`NAME` of the Helm chart's ConfigMaps (default: fencerider)",
		pattern: objectName, patternHelp: "a valid ConfigMap name",
	},
	{
		Name: "secret", Usage: "`NAME` of the Secret that holds the sidecar's passwords (default: fencerider)",
		pattern: objectName, patternHelp: "a valid Secret name",
	},
}

// annotations returns the workload's own annotations if they contain key, and the pod template's
// annotations otherwise.
func (w *workload) annotations(key string) node {
	if own := w.object.get("metadata", "annotations"); own.get(key).exists() {
		return own
	}
	return w.template.get("metadata", "annotations")
}

func (w *workload) option(name string) string {
	return strings.TrimSpace(w.annotations(prefix + name).str(prefix + name))
}

// applyOptions saves the flags as annotations, and then validates all of the workload's Fencerider
// annotations. A flag with an empty value removes its annotation.
func (w *workload) applyOptions(flags map[string]string) error {
	ofPods := w.template.mapping("metadata").mapping("annotations")
	known := []string{skipAnnotation, recordAnnotation}
	for _, o := range Options {
		key := prefix + o.Name
		known = append(known, key)
		if old := w.annotations(key).get(key); old.exists() && len(old.Content) > 0 {
			return fmt.Errorf("the value of the annotation %s must be a string; put it in quotes", key)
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
			return fmt.Errorf("unknown annotation %s; the supported annotations are %s", key, strings.Join(known, ", "))
		}
	}
	return nil
}
