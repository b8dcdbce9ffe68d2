package inject

import (
	"fmt"
	"slices"
	"strings"
)

// Report returns one line per workload and server (CouchDB or RabbitMQ), listing the worker's
// variables that now point at the sidecar.
func (in *Injector) Report() []string { return in.report }

// wasAdded reports whether inject added the named variable, which the original manifest didn't
// have.
func (w *workload) wasAdded(name string) bool {
	return w.replaced.get("env").index(name) >= 0 && !w.replaced.get("env", name).exists()
}

// reportRedirects adds the report line for server s. addresses lists the variables that were set to
// the sidecar's URL or host.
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
		text = "redirected no variables, because --" + s.option + " is none"
	case redirected != nil:
		text = "redirected " + strings.Join(redirected, ", ")
	}
	if added != nil {
		text += "; added " + strings.Join(added, ", ")
	}
	w.report = append(w.report, fmt.Sprintf("%s: %s: %s", w.title(), s.title, text))
}
