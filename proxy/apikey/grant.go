package apikey

import (
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// Capability is one thing that a principal may do.
type Capability string

// The closed set of capabilities.
const (
	// Lease: acquire, renew, release and adopt.
	Lease Capability = "targets:lease"
	// Read: inspect and list.
	Read Capability = "targets:read"
	// ForceRelease: force-release and revoke.
	ForceRelease Capability = "targets:force-release"
	// AuditRead: history.
	AuditRead Capability = "audit:read"
	// Events: stream the events of the sidecar's own leases, with their lease ids.
	Events Capability = "targets:events"
)

// Capabilities returns the closed set.
func Capabilities() []Capability { return []Capability{Lease, Read, ForceRelease, AuditRead, Events} }

// Rule names targets. Every part must match. A part is a text, a text with "*" at its end for everything that begins with it, or "*" for
// everything. An empty part matches nothing.
type Rule struct {
	Tenant  string `json:"tenant"`
	Program string `json:"program"`
	Actor   string `json:"actor"`
	// Target is "<namespace>/<id>".
	Target string `json:"target"`
}

// Grant lists the capabilities and the targets of a principal.
type Grant struct {
	Capabilities []Capability `json:"capabilities"`
	Allow        []Rule       `json:"allow"`
	Deny         []Rule       `json:"deny,omitempty"`
}

// Validate checks the capabilities and the rules of a grant.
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
					return &leaseclient.InvalidError{Field: list.name + "." + part.name, Reason: `may hold "*" at its end only`}
				}
				if part.value != strings.ToLower(part.value) {
					return &leaseclient.InvalidError{Field: list.name + "." + part.name, Reason: "must be lower case, as identities are"}
				}
			}
			if t := r.Target; t != "" && t != "*" && !strings.Contains(t, "/") {
				return &leaseclient.InvalidError{Field: list.name + ".target", Reason: `must be "<namespace>/<id>" or "*"`}
			}
		}
	}
	return nil
}

// HasCapability reports whether the grant has a capability.
func (g Grant) HasCapability(c Capability) bool { return slices.Contains(g.Capabilities, c) }

// Covers reports whether an identity is in scope. A denial wins.
func (g Grant) Covers(id leaseclient.Identity) bool {
	match := func(r Rule) bool {
		return matchPart(r.Tenant, id.TenantID) && matchPart(r.Program, id.ProgramID) && matchPart(r.Actor, id.ActorName) &&
			matchPart(r.Target, id.TargetNamespace+"/"+id.TargetID)
	}
	return slices.ContainsFunc(g.Allow, match) && !slices.ContainsFunc(g.Deny, match)
}

// MayCoverProgram reports whether any target of a program can be in scope. A listing of the program is then allowed, and each of its rows is
// checked.
func (g Grant) MayCoverProgram(tenant, program string) bool {
	return slices.ContainsFunc(g.Allow, func(r Rule) bool { return matchPart(r.Tenant, tenant) && matchPart(r.Program, program) })
}

// matchPart matches one part of a rule.
func matchPart(pattern, value string) bool {
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(value, prefix)
	}
	return pattern != "" && pattern == value
}
