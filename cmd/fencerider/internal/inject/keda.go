package inject

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// kedaVersion is the apiVersion of KEDA's objects.
const kedaVersion = "keda.sh/v1alpha1"

// kedaChecker collects the worker variables that KEDA reads. KEDA connects from a pod of its own, so it cannot use an
// address that leads to a sidecar.
type kedaChecker struct {
	// redirected has the variables that lead to a sidecar, by the title of their workload.
	redirected map[string][]string
	// objects are KEDA's objects in the input.
	objects []node
}

// add records an object if KEDA may read it or its variables.
func (s *kedaChecker) add(w *workload) {
	if w.object.str("apiVersion") == kedaVersion {
		s.objects = append(s.objects, w.object)
	}
	if !w.isInjected() {
		return
	}
	if s.redirected == nil {
		s.redirected = map[string][]string{}
	}
	s.redirected[w.title()] = w.replaced.get("env").keys()
}

// warnings names each trigger that reads a redirected variable.
func (s *kedaChecker) warnings() []string {
	var out []string
	for _, scaler := range s.objects {
		title := scaler.str("kind") + " " + scaler.str("metadata", "name")
		target := title
		if ref := scaler.get("spec", "scaleTargetRef"); ref.exists() {
			target = cmp.Or(ref.str("kind"), "Deployment") + " " + ref.str("name")
		}
		for _, trigger := range scaler.get("spec", "triggers").items() {
			for _, name := range s.variablesOf(trigger) {
				if slices.Contains(s.redirected[target], name) {
					out = append(out, fmt.Sprintf("%s: KEDA reads %s, which leads to the sidecar, and KEDA cannot connect there; "+
						"give the trigger the server's address in a TriggerAuthentication with secretTargetRef", title, name))
				}
			}
		}
	}
	return out
}

// variablesOf returns the variables that a trigger reads, by itself or through its authentication.
func (s *kedaChecker) variablesOf(trigger node) []string {
	var names []string
	for _, key := range trigger.get("metadata").keys() {
		if strings.HasSuffix(key, "FromEnv") {
			names = append(names, trigger.str("metadata", key))
		}
	}
	for _, o := range s.objects {
		isAuthentication := strings.HasSuffix(o.str("kind"), "TriggerAuthentication")
		if isAuthentication && o.str("metadata", "name") == trigger.str("authenticationRef", "name") {
			for _, v := range o.get("spec", "env").items() {
				names = append(names, v.str("name"))
			}
		}
	}
	return names
}
