package policy

import (
	"cmp"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// Complete fills in the empty components of id from the policy's defaults, falling back to
// "default". Callers therefore only need to supply the key.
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

// omission records an identity component that is set neither in a rule nor in the file's defaults.
type omission struct {
	node     *yaml.Node
	at, name string
}

// recordComponent remembers the first component other than target_id that the file sets, for
// [parser.checkOmitted].
func (p *parser) recordComponent(name string) {
	if name != "target_id" {
		p.named = cmp.Or(p.named, name)
	}
}

// checkOmitted reports omitted identity components as errors, unless target_id is the only
// component that the file sets anywhere. In a file that sets other components, an omission is
// probably a mistake, and would map one key to two different locks.
func (p *parser) checkOmitted() {
	if p.named == "" {
		return
	}
	for _, o := range p.omitted {
		p.problem(o.node, o.at, "%s is missing; it is required because the policy sets %s, so add it here or under defaults",
			o.name, p.named)
	}
}
