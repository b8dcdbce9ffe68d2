package inject

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config"
)

const (
	fixedKeySetting = config.Prefix + "LEASE_TARGET_ID"
	policySetting   = config.Prefix + "POLICY_FILE"
)

// urlPassword matches the password in a URL, unless the password is a reference to a variable.
var urlPassword = regexp.MustCompile(`(://[^/:@]*):(?:[^$]|\$[^(]).*@`)

// mergeSettings sorts NAME=VALUE lines and keeps only the last value for each name. A line with an
// empty value (NAME=) removes that setting.
func mergeSettings(lines string) string {
	var merged []string
	for line := range strings.Lines(lines) {
		line = strings.TrimSpace(line)
		name, _, _ := strings.Cut(line, "=")
		merged = slices.DeleteFunc(merged, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		if line != "" && line != name+"=" && line[0] != '#' {
			merged = append(merged, line)
		}
	}
	slices.Sort(merged)
	return strings.Join(merged, "\n")
}

// addSettings adds the settings from --policy and --set to the sidecar's environment.
func (w *workload) addSettings(env node) error {
	policy := w.option("policy")
	if policy == "" && w.option("target") == "" {
		policy = "policy.yaml"
	}
	if policy != "" && policy != "none" {
		env.put(variable(policySetting, "/etc/fencerider/"+policy))
	}
	for line := range strings.Lines(mergeSettings(w.option("set"))) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), "=")
		switch {
		case !ok || !strings.HasPrefix(name, config.Prefix):
			return fmt.Errorf("--set must have the form %sNAME=VALUE", config.Prefix)
		case slices.Contains(config.Names(), name+"_FILE") || urlPassword.MatchString(value):
			return fmt.Errorf("--set %s would put a password into the manifest; store the password in the sidecar's Secret instead", name)
		case name == fixedKeySetting || name == policySetting:
			return fmt.Errorf("--set cannot change %s; use --target for the fixed key or --policy for the policy file", name)
		case env.named(name).exists():
			return fmt.Errorf("--set cannot change %s, because the pod's probes, volumes or worker addresses depend on its value", name)
		}
		if err := checkSetting(name, value); err != nil {
			return err
		}
		env.put(variable(name, escapeReferences(value)))
	}
	return nil
}

// checkSetting validates one sidecar setting in isolation. It can't check the files that a setting
// refers to, or conflicts with other settings, because those exist only in the cluster.
func checkSetting(name, value string) error {
	known := slices.Contains(config.Names(), name)
	if known && strings.HasSuffix(name, "_FILE") {
		return nil
	}
	_, err := config.LoadPartial([]string{name + "=" + value})
	if bad, ok := errors.AsType[*config.Error](err); ok {
		for _, problem := range bad.Problems {
			if reason, own := strings.CutPrefix(problem, name+":"); own && (!known || !strings.Contains(reason, config.Prefix)) {
				return errors.New(problem)
			}
		}
	}
	return nil
}

// escapeReferences escapes dollar signs, so that Kubernetes doesn't expand $(NAME) in value.
func escapeReferences(value string) string { return strings.ReplaceAll(value, "$", "$$") }

func variable(name, value string) node {
	v := mustParse("{}")
	v.set("name", text(name))
	if strings.Contains(name, "_") {
		v.get("name").Style = 0 // safe to unquote: no YAML boolean contains an underscore
	}
	v.set("value", text(value))
	return v
}
