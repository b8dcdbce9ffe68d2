package apikey

import (
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// Capability is a permission to use a group of lease API operations.
type Capability string

// The capabilities that an API key can have.
const (
	// Lease allows acquiring, renewing, releasing and adopting leases.
	Lease Capability = "targets:lease"
	// Read allows inspecting and listing leases.
	Read Capability = "targets:read"
	// ForceRelease allows force-releasing and revoking leases.
	ForceRelease Capability = "targets:force-release"
	// AuditRead allows reading the history of expired, released and revoked leases.
	AuditRead Capability = "audit:read"
	// Events allows streaming the events of the sidecar's own leases. The events include lease IDs.
	Events Capability = "targets:events"
)

// Capabilities returns all valid capabilities.
func Capabilities() []Capability { return []Capability{Lease, Read, ForceRelease, AuditRead, Events} }

// Rule is a pattern that matches lock identities. An identity matches if all four fields do. Each
// field is an exact value, a prefix followed by "*", or just "*" to match any value. An empty field
// matches nothing.
type Rule struct {
	Tenant  string `json:"tenant"`
	Program string `json:"program"`
	Actor   string `json:"actor"`
	// Target matches the identity's namespace and key, written as "<namespace>/<id>".
	Target string `json:"target"`
}

// Grant defines a principal's permissions: the operations that it can use, and the identities that
// it can use them on.
type Grant struct {
	Capabilities []Capability `json:"capabilities"`
	Allow        []Rule       `json:"allow"`
	Deny         []Rule       `json:"deny,omitempty"`
}

// Validate returns an error if the grant has an unknown capability or a malformed rule.
func (g Grant) Validate() error {
	for _, c := range g.Capabilities {
		if !slices.Contains(Capabilities(), c) {
			return &leaseclient.InvalidError{Field: "capabilities", Reason: fmt.Sprintf("%.64q is not one of %v", string(c), Capabilities())}
		}
	}
	for _, list := range [...]struct {
		name  string
		rules []Rule
	}{{"allow", g.Allow}, {"deny", g.Deny}} {
		for _, r := range list.rules {
			for _, part := range [...]struct{ name, value string }{
				{"tenant", r.Tenant}, {"program", r.Program}, {"actor", r.Actor}, {"target", r.Target},
			} {
				if len(part.value) > 2*leaseclient.MaxIdentifierBytes+1 {
					return &leaseclient.InvalidError{Field: list.name + "." + part.name, Reason: "is too long"}
				}
				if i := strings.IndexByte(part.value, '*'); i >= 0 && i != len(part.value)-1 {
					return &leaseclient.InvalidError{Field: list.name + "." + part.name, Reason: `may contain "*" only at the end`}
				}
				if part.value != strings.ToLower(part.value) {
					return &leaseclient.InvalidError{Field: list.name + "." + part.name, Reason: "must be lowercase, like identities"}
				}
			}
			if t := r.Target; t != "" && t != "*" && !strings.Contains(t, "/") {
				return &leaseclient.InvalidError{Field: list.name + ".target", Reason: `must be "<namespace>/<id>" or "*"`}
			}
		}
	}
	return nil
}

// HasCapability reports whether the grant includes the capability c.
func (g Grant) HasCapability(c Capability) bool { return slices.Contains(g.Capabilities, c) }

// Covers reports whether an identity matches at least one allow rule and no deny rule.
func (g Grant) Covers(id leaseclient.Identity) bool {
	match := func(r Rule) bool {
		return matchPart(r.Tenant, id.TenantID) && matchPart(r.Program, id.ProgramID) && matchPart(r.Actor, id.ActorName) &&
			matchPart(r.Target, id.TargetNamespace+"/"+id.TargetID)
	}
	return slices.ContainsFunc(g.Allow, match) && !slices.ContainsFunc(g.Deny, match)
}

// MayCoverProgram reports whether any allow rule matches the given tenant and program. If so, the
// principal may list the program's leases, but each result must still be checked with
// [Grant.Covers].
func (g Grant) MayCoverProgram(tenant, program string) bool {
	return slices.ContainsFunc(g.Allow, func(r Rule) bool { return matchPart(r.Tenant, tenant) && matchPart(r.Program, program) })
}

// matchPart reports whether value matches one field of a [Rule]. A trailing "*" matches any suffix,
// and an empty pattern matches nothing.
func matchPart(pattern, value string) bool {
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(value, prefix)
	}
	return pattern != "" && pattern == value
}
