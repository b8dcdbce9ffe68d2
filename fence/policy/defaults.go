package policy

import (
	"cmp"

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
