package policy

import (
	"crypto/sha1"
	"encoding/hex"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// DispatchIDs are the ids that a job's message gives to its lease, and so to the stamps of its writes. The sidecar generates
// an id that is empty.
type DispatchIDs struct{ Execution, Trace string }

// dispatchTemplate reads [DispatchIDs] from a message.
type dispatchTemplate struct{ execution, trace Template }

func (t dispatchTemplate) read(get lookup) DispatchIDs {
	return DispatchIDs{Execution: t.execution.identifier(get), Trace: t.trace.identifier(get)}
}

// identifier renders a template as an id of a lease. Text that is no valid id is hashed as the store hashes the ids
// of an adopted lease, so that a dispatch has the same ids with either lease.
func (t Template) identifier(get lookup) string {
	text, _, err := t.render(get)
	if err != nil || text == "" {
		return ""
	}
	if leaseclient.ValidateIdentifier("id", text) == nil {
		return text
	}
	sum := sha1.Sum([]byte(text))
	return "sha1:" + hex.EncodeToString(sum[:])
}

// dispatchIDs parses the keys execution_id and trace_id of a rule for jobs.
func (p *parser) dispatchIDs(m map[string]*yaml.Node, at string, onDelivery bool) dispatchTemplate {
	read := func(key string) Template {
		if m[key] == nil {
			return Template{}
		}
		p.needsDelivery(m[key], at+"."+key, onDelivery)
		return p.plainTemplate(m[key], at+"."+key, deliverySide)
	}
	return dispatchTemplate{execution: read("execution_id"), trace: read("trace_id")}
}

// needsDelivery refuses a key in a rule that lacks acquire: on_delivery. n is nil if the rule lacks the key.
func (p *parser) needsDelivery(n *yaml.Node, at string, onDelivery bool) {
	if n != nil && !onDelivery {
		p.problem(n, at, "goes with acquire: %s", acquireOnDelivery)
	}
}
