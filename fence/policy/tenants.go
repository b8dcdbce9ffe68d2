package policy

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// AdmitsTenant reports whether a tenant is one of the policy's. A policy admits every tenant if it names none, or if a job or
// a write chooses the tenant.
func (p *Policy) AdmitsTenant(tenant string) bool {
	named, chosen := p.tenants()
	return chosen || len(named) == 0 || slices.Contains(named, tenant)
}

// FirstTenant returns the first tenant that the policy names, or "" if it names none.
func (p *Policy) FirstTenant() string {
	named, _ := p.tenants()
	return cmp.Or(named...)
}

// tenants returns the tenants that the policy names. chosen is set if a job or a write chooses the tenant.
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
