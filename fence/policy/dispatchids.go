package policy

import (
	"crypto/sha1"
	"encoding/hex"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// DispatchIDs are the execution ID and trace ID read from a job's message. They are recorded in the
// job's lease and in the stamps of its writes. If an ID is empty, the sidecar generates it.
type DispatchIDs struct{ Execution, Trace string }

// dispatchTemplate reads [DispatchIDs] from a message.
type dispatchTemplate struct{ execution, trace Template }

func (t dispatchTemplate) read(get lookup) DispatchIDs {
	return DispatchIDs{Execution: t.execution.identifier(get), Trace: t.trace.identifier(get)}
}

// identifier renders the template as an execution or trace ID, or returns "" if it has no value.
// Text that isn't a valid ID is hashed. The lease store applies the same hash when it adopts a
// lease that another process acquired, so a job has the same IDs whoever acquired its lease.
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

// dispatchIDs parses the execution_id and trace_id fields of a job rule.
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

// needsDelivery reports an error if the field n appears in a rule without "acquire: on_delivery". n
// is nil if the rule omits the field.
func (p *parser) needsDelivery(n *yaml.Node, at string, onDelivery bool) {
	if n != nil && !onDelivery {
		p.problem(n, at, "can only be used in a rule with acquire: %s", acquireOnDelivery)
	}
}
