package inject

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/config/redirect"
	"github.com/starintel/fencerider/deploy/helm"
)

// These placeholders replace passwords in URLs and in connection strings before the original values
// are saved in an annotation, because annotations end up in logs and metrics.
const maskedURLPassword, maskedSettingPassword = ":PASSWORD@", "=PASSWORD"

var (
	// passwordSetting matches the password in a connection string such as
	// "host=mq;password=secret", unless the password is a reference to a variable.
	passwordSetting = regexp.MustCompile(`(?i)(password|pwd)=(?:[^$;]|\$[^(])[^;]*`)
	// barePassword is like [urlPassword], but for an address without a scheme, such as
	// user:secret@mq.
	barePassword = regexp.MustCompile(`^([^/:@\s]*):(?:[^$/]|\$[^(]).*@`)
	// nextLogin matches the boundary between two comma-separated addresses, if the second address
	// has its own credentials.
	nextLogin = regexp.MustCompile(`(@[\w.:-]+,)[\w.-]+:[^/$@][^@]*@`)
)

// maskURLPassword replaces the password of a URL in text with a placeholder.
func maskURLPassword(text string) string {
	return urlPassword.ReplaceAllString(text, "${1}"+maskedURLPassword)
}

// maskPasswords replaces the passwords in a variable's value with placeholders. A list of addresses
// is masked one address at a time, so that no host is lost.
func maskPasswords(value string) string {
	var out strings.Builder
	for _, rest := range redirect.Split(value) {
		for rest != "" {
			end := len(rest)
			if at := nextLogin.FindStringSubmatchIndex(rest); at != nil {
				end = at[3]
			}
			out.WriteString(barePassword.ReplaceAllString(maskURLPassword(rest[:end]), "${1}"+maskedURLPassword))
			rest = rest[end:]
		}
	}
	return passwordSetting.ReplaceAllString(out.String(), "${1}"+maskedSettingPassword)
}

func (w *workload) isInjected() bool {
	return w.template.get("metadata", "annotations", recordAnnotation).exists()
}

func (w *workload) readRecord() (err error) {
	w.replaced = mustParse("{}")
	if !w.isInjected() {
		return nil
	}
	if w.replaced, err = parse(w.template.str("metadata", "annotations", recordAnnotation)); err != nil || w.replaced.str("container") == "" {
		return fmt.Errorf("the annotation %s is invalid; inject saves the workload's original values there, "+
			"so restore the annotation if it was edited", recordAnnotation)
	}
	return nil
}

func (w *workload) writeRecord() error {
	var fields map[string]any
	if err := w.replaced.Decode(&fields); err != nil {
		return err
	}
	b, err := json.Marshal(fields)
	record := text(string(b))
	record.Style = yaml.SingleQuotedStyle
	w.template.mapping("metadata").mapping("annotations").set(recordAnnotation, record)
	return err
}

// recordOriginal saves old in record as the original value of key, unless an original is already
// saved. hide is applied to every string in the value to mask passwords.
func recordOriginal(record node, key string, old node, hide func(string) string) {
	if !old.exists() {
		old = plain("null")
	}
	if record.index(key) < 0 {
		old = old.clone()
		old.walk(func(n node) { n.Value = hide(n.Value) })
		record.Content = append(record.Content, text(key).Node, old.Node)
	}
}

// replace sets a field and records its original value for --undo.
func (w *workload) replace(parent node, key string, value node) {
	recordOriginal(w.replaced, key, parent.get(key), maskURLPassword)
	if w.live {
		nullRemovedFields(parent.get(key), value)
	}
	parent.set(key, value)
}

// nullRemovedFields adds an explicit null to value for each field that exists only in old, so that
// `kubectl apply` removes the field.
func nullRemovedFields(old, value node) {
	for _, key := range old.keys() {
		if value.is(yaml.MappingNode) && value.index(key) < 0 {
			value.set(key, plain("null"))
		}
		nullRemovedFields(old.get(key), value.get(key))
	}
}

// setVariable sets an environment variable of the worker and records its original value for --undo.
func (w *workload) setVariable(worker node, name, value string) {
	old := worker.get("env").named(name)
	recordOriginal(w.replaced.mapping("env"), name, old, maskPasswords)
	switch env := worker.get("env"); {
	case !old.exists() && firstUse(env, name) >= 0:
		// Insert the variable before its first use, because $(NAME) sees only earlier variables.
		// Otherwise the reference could resolve to the server's direct address from envFrom.
		env.Content = slices.Insert(env.Content, firstUse(env, name), variable(name, value).Node)
		return
	case !old.exists():
		worker.list("env").put(variable(name, value))
		return
	case old.get("valueFrom").exists() && w.live:
		old.set("valueFrom", plain("null"))
	case old.get("valueFrom").exists():
		old.remove("valueFrom")
	}
	old.set("value", text(value))
}

// restore resets a field to its recorded original value, if inject replaced it.
func (w *workload) restore(parent node, key string) {
	if parent.exists() && w.replaced.index(key) >= 0 {
		parent.set(key, w.originalValue(key, w.replaced.get(key)))
		w.replaced.remove(key)
	}
}

// originalValue returns a recorded original value. It warns if the value's password was masked,
// because the user has to fill it in again.
func (w *workload) originalValue(name string, value node) node {
	value.walk(func(n node) {
		if strings.Contains(n.Value, maskedURLPassword) || strings.Contains(n.Value, maskedSettingPassword) {
			w.warn("the password in %s couldn't be restored, because inject doesn't save passwords; "+
				"replace the placeholder PASSWORD with the real password", name)
		}
	})
	return value
}

// undo removes the sidecar from the workload and restores the values that inject replaced. It
// leaves the option annotations in place.
func (w *workload) undo() error {
	if !w.isInjected() {
		w.warn("nothing to undo, because inject hasn't added a sidecar to this workload")
		return nil
	}
	worker := w.pod.get("containers").named(w.replaced.str("container"))
	if !worker.exists() {
		return fmt.Errorf("the sidecar was added for container %s, which no longer exists; "+
			"run inject again with --container set to the worker's current name, then run --undo", w.replaced.str("container"))
	}
	for _, name := range w.replaced.get("env").keys() {
		if old := w.replaced.get("env", name); old.exists() {
			worker.list("env").put(w.originalValue(name, old))
		} else {
			worker.drop("env", name)
		}
	}
	for _, field := range probeFields {
		w.restore(worker, field)
	}
	for _, get := range w.workerProbes() {
		get.drop("httpHeaders", tokenHeader)
	}
	w.restore(w.pod, graceField)
	w.restore(w.controller, "strategy")
	w.pod.drop("initContainers", sidecarName)
	parts := mustParse(helm.Sidecar)
	for _, volume := range parts.get("volumes").items() {
		w.pod.drop("volumes", volume.str("name"))
		for _, c := range w.containers() {
			c.drop("volumeMounts", volume.str("name"))
		}
	}
	for _, owner := range []node{w.object, w.template} {
		owner.get("metadata", "annotations").remove(recordAnnotation)
		owner.get("metadata", "labels").remove(parts.get("labels").keys()...)
		owner.get("metadata").prune("annotations", "labels")
		owner.prune("metadata")
	}
	return nil
}
