package inject

import (
	"fmt"
	"slices"
	"strings"
)

// Report says, for each server of each workload, which variables of the worker lead to the sidecar.
func (in *Injector) Report() []string { return in.report }

// wasAdded reports whether inject has set a variable that the original manifest lacks.
func (w *workload) wasAdded(name string) bool {
	return w.replaced.get("env").index(name) >= 0 && !w.replaced.get("env", name).exists()
}

// reportRedirects adds a server's line to the report. addresses are the variables that have got the sidecar's URL or host.
func (w *workload) reportRedirects(worker node, s server, addresses []string) {
	env := variablesOf(worker)
	var redirected, added []string
	for _, name := range addresses {
		name, _, _ = strings.Cut(name, "=")
		form := " (host)"
		if _, isURL := env.urlIn(name); isURL {
			form = " (URL)"
		}
		switch entry := name + form; {
		case slices.Contains(added, entry), slices.Contains(redirected, entry):
		case w.wasAdded(name):
			added = append(added, entry)
		default:
			redirected = append(redirected, entry)
		}
	}
	text := "found no variable to redirect"
	switch {
	case w.option(s.option) == "none":
		text = "redirected no variable, since --" + s.option + " is none"
	case redirected != nil:
		text = "redirected " + strings.Join(redirected, ", ")
	}
	if added != nil {
		text += "; added " + strings.Join(added, ", ")
	}
	w.report = append(w.report, fmt.Sprintf("%s: %s: %s", w.title(), s.title, text))
}
