package policy

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// AdmitsTenant reports whether the policy can apply to the tenant. That is true for the tenants
// that the policy sets as constants. It is true for every tenant if the policy sets none, or if a
// rule reads the tenant from the job or write.
func (p *Policy) AdmitsTenant(tenant string) bool {
	named, chosen := p.tenants()
	return chosen || len(named) == 0 || slices.Contains(named, tenant)
}

// FirstTenant returns the first constant tenant_id in the policy, or "" if there is none.
func (p *Policy) FirstTenant() string {
	named, _ := p.tenants()
	return cmp.Or(named...)
}

// tenants returns the constant tenant IDs in the policy. chosen is set if a rule reads the tenant
// from the job or write, in which case named may be incomplete.
func (p *Policy) tenants() (named []string, chosen bool) {
	if p == nil {
		return nil, false
	}
	var identities []*identityTemplate
	for _, r := range p.couch.rules {
		identities = append(identities, r.identity)
	}
	for _, r := range p.rabbit.rules {
		identities = append(identities, r.identity)
	}
	for _, r := range p.rabbit.acks {
		identities = append(identities, r.identity)
	}
	if p.defaults.TenantID != "" {
		named = append(named, leaseclient.ComponentOf(p.defaults.TenantID))
	}
	for _, identity := range identities {
		if identity == nil {
			continue
		}
		for _, template := range identity[slices.Index(componentNames[:], "tenant_id")].templates {
			text, literal := template.Literal()
			if !literal {
				return named, true
			}
			named = append(named, leaseclient.ComponentOf(text))
		}
	}
	return named, false
}
