package policy

import (
	"cmp"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// Complete fills the components that an identity lacks: with the policy's defaults, or else with "default". So a target alone
// is enough for an identity.
func (p *Policy) Complete(id leaseclient.Identity) leaseclient.Identity {
	var defaults leaseclient.Identity
	if p != nil {
		defaults = p.defaults
	}
	for i, field := range componentsOf(&id) {
		*field = cmp.Or(*field, *componentsOf(&defaults)[i], leaseclient.DefaultComponent)
	}
	return id
}

// omission is a component that neither a rule nor the file's defaults name.
type omission struct {
	node     *yaml.Node
	at, name string
}

// recordComponent records that the file names a component.
func (p *parser) recordComponent(name string) {
	if name != "target_id" {
		p.named = cmp.Or(p.named, name)
	}
}

// checkOmitted accepts omitted components only in a file that names nothing but targets. In any other file an omission is
// probably a mistake, which would give one target two locks.
func (p *parser) checkOmitted() {
	if p.named == "" {
		return
	}
	for _, o := range p.omitted {
		p.problem(o.node, o.at, "%s is missing, here and in defaults; a policy that names %s needs it, too", o.name, p.named)
	}
}
