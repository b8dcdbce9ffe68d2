package inject

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// kedaVersion is the apiVersion of KEDA's objects.
const kedaVersion = "keda.sh/v1alpha1"

// kedaChecker finds KEDA triggers that read a worker variable which now points at the sidecar. KEDA
// connects from its own pod, so it can't reach the sidecar's loopback address.
type kedaChecker struct {
	// redirected lists the variables that inject has set, keyed by the workload's kind and name.
	redirected map[string][]string
	// objects holds the KEDA objects found in the input.
	objects []node
}

// add remembers w if it is a KEDA object, and remembers its redirected variables if it has a
// sidecar.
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

// warnings returns a warning for each redirected variable that a KEDA trigger reads.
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
					out = append(out, fmt.Sprintf("%s: KEDA reads %s, which now points at the sidecar, "+
						"but KEDA can't reach the sidecar from its own pod; "+
						"give the trigger the server's direct address in a TriggerAuthentication with secretTargetRef", title, name))
				}
			}
		}
	}
	return out
}

// variablesOf returns the environment variables that a KEDA trigger reads, either directly or
// through its TriggerAuthentication.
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
